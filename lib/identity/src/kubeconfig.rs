//! Parses the kubeconfig files of webhook configurations.

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use skiff_json::Value;
use std::path::{Path, PathBuf};

/// The entries that a kubeconfig's current context selects. With one cluster and one user, the file needs no context.
pub struct Kubeconfig {
    pub context: Value,
    pub cluster: Value,
    pub user: Value,
    /// File references are relative to this directory.
    folder: PathBuf,
}

impl Kubeconfig {
    /// Parses the text of a kubeconfig that is stored in `folder`.
    pub fn parse(text: &str, folder: &Path) -> anyhow::Result<Kubeconfig> {
        let config: Value = serde_yaml::from_str(text)?;
        let context = entry(&config, "contexts", "context", &config["current-context"])?;
        let cluster = entry(&config, "clusters", "cluster", &context["cluster"])?;
        let user = entry(&config, "users", "user", &context["user"])?;
        Ok(Kubeconfig { context, cluster, user, folder: folder.to_owned() })
    }

    pub fn server(&self) -> anyhow::Result<&str> {
        self.cluster["server"].as_str().context("clusters.cluster.server is missing")
    }

    /// The bearer token, given inline or as `tokenFile`.
    pub fn token(&self) -> anyhow::Result<Option<String>> {
        match (self.user["token"].as_str(), self.user["tokenFile"].as_str()) {
            (None, Some(file)) => {
                let token = String::from_utf8(self.file("tokenFile", file)?);
                Ok(Some(
                    token
                        .with_context(|| format!("reading tokenFile {file}"))?
                        .trim_start_matches('\u{feff}')
                        .trim()
                        .to_owned(),
                ))
            }
            (token, _) => Ok(token.map(String::from)),
        }
    }

    /// The content of `FIELD-data` in an entry, or of the file that `FIELD` names. Empty if neither is set.
    pub fn data(&self, entry: &Value, field: &str) -> anyhow::Result<Vec<u8>> {
        if let Some(data) = entry[format!("{field}-data")].as_str() {
            let decoded = base64::engine::general_purpose::STANDARD.decode(data.replace(['\r', '\n'], ""));
            return decoded.with_context(|| format!("{field}-data is not base64"));
        }
        entry[field].as_str().map_or(Ok(Vec::new()), |file| self.file(field, file))
    }

    /// An empty file is an error: it is being written, and its credential must not be omitted meanwhile.
    fn file(&self, field: &str, file: &str) -> anyhow::Result<Vec<u8>> {
        let content = std::fs::read(self.folder.join(file)).with_context(|| format!("reading {field} {file}"))?;
        ensure!(!content.trim_ascii().is_empty(), "{field} {file} is empty");
        Ok(content)
    }
}

/// The entry with a name, or the only entry if no name is given.
fn entry(config: &Value, list: &str, section: &str, name: &Value) -> anyhow::Result<Value> {
    let entries = config[list].as_array().map(Vec::as_slice).unwrap_or_default();
    match (name.as_str().filter(|name| !name.is_empty()), entries) {
        (None, []) => Ok(Value::Null),
        (None, [entry]) => Ok(entry[section].clone()),
        (None, _) => bail!("{list} has several entries, and current-context is not set"),
        (Some(name), _) => {
            let named_entry = entries.iter().find(|entry| entry["name"] == name);
            named_entry.map(|entry| entry[section].clone()).with_context(|| format!("{list} has no {name:?}"))
        }
    }
}

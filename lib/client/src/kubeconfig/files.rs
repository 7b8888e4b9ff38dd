//! Finds and merges kubeconfig files, and selects a context.
//!
//! Source: Kubernetes documentation, "Merging kubeconfig files". `kube`'s loader is not used, because it comes with
//! `k8s-openapi` and a second HTTP stack, and the binary is over its size target.

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use skiff_base::text;
use skiff_json::Value;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A parsed kubeconfig file.
pub struct ConfigFile {
    path: PathBuf,
    value: Value,
}

/// A cluster, user or context, with the file that defines it.
#[derive(Default)]
pub struct Entry {
    file: PathBuf,
    /// Such as `users["ann"].user`.
    label: String,
    pub value: Value,
}

/// The entries of one context.
pub struct Selected {
    pub context: Entry,
    pub cluster: Entry,
    pub user: Entry,
}

impl ConfigFile {
    pub fn read(path: &Path) -> anyhow::Result<ConfigFile> {
        let text = text::read(path).map_err(|error| {
            let message = format!("reading the kubeconfig {}{}", path.display(), advice(path, error.kind()));
            anyhow::Error::new(error).context(message)
        })?;
        ConfigFile::parse(&text, path)
    }

    pub fn parse(text: &str, path: &Path) -> anyhow::Result<ConfigFile> {
        let location = format!("in the kubeconfig {}", path.display());
        // A snippet would quote credentials.
        let options = serde_yaml::options! {
            with_snippet: false,
            duplicate_keys: serde_yaml::DuplicateKeyPolicy::LastWins,
            budget: serde_yaml::budget! { enforce_alias_anchor_ratio: false }
        };
        let value: Option<Value> = serde_yaml::from_str_with_options(text, options).with_context(|| {
            let false_space = skiff_types::invisible::find_false_space(text);
            false_space
                .map_or(location.clone(), |false_space| format!("{location}, line {}: {false_space}", false_space.line))
        })?;

        let value = value.unwrap_or_default();
        ensure!(value.is_object() || value.is_null(), "{location}: expected the keys clusters, users and contexts");
        for list in ["clusters", "users", "contexts"] {
            ensure!(value[list].is_array() || value[list].is_null(), "{location}: {list} is not a list");
        }

        Ok(ConfigFile { path: path.to_owned(), value })
    }

    pub fn current_context(&self) -> Option<&str> {
        self.value["current-context"].as_str()
    }

    pub fn has_context(&self, name: &str) -> bool {
        self.entries("context").any(|(entry_name, _)| entry_name == name)
    }

    fn entries(&self, section: &'static str) -> impl Iterator<Item = (String, Entry)> {
        self.value[format!("{section}s")].as_array().into_iter().flatten().map(move |entry| {
            let name = scalar(&entry["name"]).unwrap_or_default();
            let label = format!("{section}s[{name:?}].{section}");
            (name, Entry { file: self.path.clone(), label, value: entry[section].clone() })
        })
    }
}

/// The next step after a kubeconfig could not be read.
fn advice(path: &Path, failure: ErrorKind) -> &'static str {
    match failure {
        ErrorKind::PermissionDenied if path.file_name() == Some("kubeconfig".as_ref()) => {
            " (use sudo, or run `sudo skiff up --merge-kubeconfig` once and leave KUBECONFIG unset)"
        }
        ErrorKind::PermissionDenied => {
            " (use sudo, or save the output of `sudo skiff kubeconfig create $USER --admin` as ~/.kube/config)"
        }
        ErrorKind::NotFound => " (create a cluster with `skiff cluster create HOST`, or set KUBECONFIG)",
        _ => "",
    }
}

/// Reads the files of a `KUBECONFIG` list. Missing files are skipped, unless all are missing.
pub fn read_list(list: &std::ffi::OsStr) -> anyhow::Result<Vec<ConfigFile>> {
    let listed = std::env::split_paths(list).filter(|path| !path.as_os_str().is_empty());
    let (present, missing): (Vec<_>, Vec<_>) = listed.partition(|path| path.try_exists().unwrap_or(true));
    let to_read = if present.is_empty() { missing } else { present };
    to_read.iter().map(|path| ConfigFile::read(path)).collect()
}

/// Selects `context`, or else the current context. The first file that defines a name wins.
pub fn select(files: &[ConfigFile], context: Option<&str>) -> anyhow::Result<Selected> {
    let current = || files.iter().find_map(|file| scalar(&file.value["current-context"]));
    let context = match context {
        Some(name) => find(files, "context", Some(name.to_owned()), "--context")?,
        None => find(files, "context", current(), "current-context")?,
    };

    let find_section = |section| {
        let field =
            if context.label.is_empty() { "current-context".into() } else { format!("{}.{section}", context.label) };
        find(files, section, context.text(section), &field)
    };

    let cluster = find_section("cluster")?;
    ensure!(!cluster.label.is_empty(), "in the kubeconfig {}: clusters is empty", paths(files));

    // A context without a user is anonymous.
    let is_anonymous = !context.label.is_empty() && context.text("user").is_none();
    let user = if is_anonymous { Entry::default() } else { find_section("user")? };
    Ok(Selected { context, cluster, user })
}

/// Returns the entry that `field` names, or the only entry if there is no name.
fn find(files: &[ConfigFile], section: &'static str, name: Option<String>, field: &str) -> anyhow::Result<Entry> {
    let mut entries: Vec<_> = files.iter().flat_map(|file| file.entries(section)).collect();
    let names = entries.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    let location = format!("in the kubeconfig {}: {field}", paths(files));

    match name {
        None if entries.len() > 1 => {
            bail!("{location} is not set; set it, or pass --context. The {section}s are: {names}")
        }
        None => Ok(entries.pop().unwrap_or_default().1),
        Some(name) => match entries.into_iter().find(|(entry_name, _)| *entry_name == name) {
            Some((_, entry)) => Ok(entry),
            None if names.is_empty() => bail!("{location} is {name:?}, but there are no {section}s"),
            None => bail!("{location} is {name:?}, but the {section}s are: {names}"),
        },
    }
}

fn paths(files: &[ConfigFile]) -> String {
    files.iter().map(|file| file.path.display().to_string()).collect::<Vec<_>>().join(":")
}

/// The text of a scalar, which YAML may have read as a number. Tools write an empty string for an unset field.
pub fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()).filter(|text| !text.is_empty()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

impl Entry {
    pub fn text(&self, field: &str) -> Option<String> {
        scalar(&self.value[field])
    }

    /// An error that names the file and the field.
    pub fn error(&self, field: &str, cause: impl std::fmt::Display) -> anyhow::Error {
        anyhow!("in the kubeconfig {}: {}.{field}: {cause:#}", self.file.display(), self.label)
    }

    /// Resolves a path against the folder of the kubeconfig.
    pub fn path(&self, path: &str) -> PathBuf {
        self.file.parent().unwrap_or(Path::new("")).join(path)
    }

    /// The text of the file that `field` names.
    pub fn file(&self, field: &str) -> anyhow::Result<Option<String>> {
        let Some(path) = self.text(field).map(|name| self.path(&name)) else { return Ok(None) };
        match text::read(&path) {
            Ok(text) if text.trim().is_empty() => Err(self.error(field, format!("{} is empty", path.display()))),
            Ok(text) => Ok(Some(text)),
            Err(error) => Err(self.error(field, format!("reading {}: {error}", path.display()))),
        }
    }

    /// The PEM text in `FIELD-data`, or in the file that `FIELD` names.
    pub fn pem(&self, field: &str) -> anyhow::Result<Option<String>> {
        let inline = format!("{field}-data");
        let Some(data) = self.text(&inline) else { return self.file(field) };
        let bytes = base64::engine::general_purpose::STANDARD.decode(data.split_whitespace().collect::<String>());
        let text = bytes.ok().and_then(|bytes| text::decode(&bytes).ok()).filter(|text| text.contains("-----BEGIN"));
        let advice = "not PEM text in base64; `kubectl config view` omits it without --raw";
        text.map(Some).ok_or_else(|| self.error(&inline, advice))
    }
}

//! The variables and secret files that the cluster stores for a project, in one Secret.

use anyhow::ensure;
use skiff_json::Value;
use skiff_types::base64;
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub struct Stored {
    pub variables: BTreeMap<String, String>,
    /// The content for `secrets.NAME.file`.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// An env file was imported, so these variables take the place of `.env`.
    pub is_imported: bool,
}

impl std::fmt::Debug for Stored {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.variables.keys()).entries(self.secrets.keys()).finish()
    }
}

impl Stored {
    /// These select the project, so they are needed before its store can be read.
    pub const LOCAL_ONLY: [&str; 2] = ["COMPOSE_PROJECT_NAME", "COMPOSE_FILE"];
    /// The Secret has this key after an import.
    pub const IMPORTED_KEY: &str = "imported";

    /// The name of its Secret.
    pub fn name(project: &str) -> String {
        format!("compose.{project}.variables")
    }

    /// An entry's key in that Secret. The error omits the name, which may be a misplaced value.
    pub fn key(name: &str, is_secret: bool) -> anyhow::Result<String> {
        ensure!(is_valid_key(name), "the name of a stored value has 1 to 200 letters, digits and . _ -");
        Ok(format!("{}.{name}", if is_secret { "secret" } else { "env" }))
    }

    pub fn read(secret: &Value) -> Stored {
        let mut stored = Stored::default();
        for (key, encoded) in secret["data"].as_object().into_iter().flatten() {
            let content = encoded.as_str().and_then(base64::decode).unwrap_or_default();
            match key.split_once('.') {
                Some(("secret", name)) => _ = stored.secrets.insert(name.into(), content),
                Some(("env", name)) if !Stored::LOCAL_ONLY.contains(&name) => {
                    stored.variables.insert(name.into(), String::from_utf8_lossy(&content).into_owned());
                }
                _ => {}
            }
        }

        stored.is_imported = !stored.variables.is_empty() && secret["data"][Stored::IMPORTED_KEY].as_str().is_some();
        stored
    }

    pub fn is_empty(&self) -> bool {
        self.variables.is_empty() && self.secrets.is_empty()
    }
}

/// Whether a variable configures Compose itself.
pub fn is_setting(name: &str) -> bool {
    name.starts_with("COMPOSE_")
}

/// Whether a Secret can have this key.
pub fn is_valid_key(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=200).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.')
}

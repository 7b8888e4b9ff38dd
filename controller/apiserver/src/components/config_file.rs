//! Strict parsing and hot reloading of the server's configuration files. A misspelled field fails startup instead of
//! being ignored.

use crate::protocol::document;
use anyhow::Context as _;
use serde::de::DeserializeOwned;
use skiff_api::field_error::FieldError;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::Value;
use skiff_types::meta;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Polling interval for changes. Reading a short file is cheaper than file system notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Parses a YAML or JSON document of the given kind.
///
/// # Errors
/// The first problem found, with its field path if it has one.
pub fn parse<T: DeserializeOwned>(text: &str, kind: &str, versions: &[&str]) -> Result<T, String> {
    let document = document::yaml(text.as_bytes())?;
    if let Some(duplicate) = document.duplicates.first() {
        return Err(duplicate.clone());
    }

    let mut value = document.value;
    let actual_kind = meta::kind(&value);
    let version = meta::api_version(&value);
    if actual_kind != kind || !versions.contains(&version) {
        let expected_versions = versions.join(" or ");
        return Err(format!(
            "found kind {actual_kind:?} of {version:?}; expected kind {kind:?} of {expected_versions}"
        ));
    }

    if let Some(fields) = value.as_object_mut() {
        for field in ["kind", "apiVersion", "metadata"] {
            fields.shift_remove(field);
        }
    }
    remove_nulls(&mut value);
    serde_path_to_error::deserialize(&value).map_err(|error| match error.path().to_string().as_str() {
        "." => error.inner().to_string(),
        field => format!("{field}: {}", error.inner()),
    })
}

/// Treats null fields as absent, as upstream does.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Combines all problems into one error.
///
/// # Errors
/// `problems` is not empty.
pub fn fail_on_problems(problems: &[FieldError]) -> Result<(), String> {
    match problems {
        [] => Ok(()),
        problems => Err(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")),
    }
}

/// Reads a file and parses it with `read`.
///
/// # Errors
/// The file cannot be read, or `read` fails. The error names the file.
pub fn load<T>(path: &Path, read: impl FnOnce(&str) -> Result<T, String>) -> anyhow::Result<T> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    read(&text).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))
}

/// Calls `reload` each time the file's content changes. Invalid content is logged once, and the previous configuration
/// stays in effect.
pub async fn watch_file(path: PathBuf, mut reload: impl FnMut(&str) -> Result<(), String>) -> TaskResult {
    let file = path.display();
    let mut last_content = tokio::fs::read_to_string(&path).await.ok();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let content = tokio::fs::read_to_string(&path).await;
        if content.as_ref().ok() == last_content.as_ref() {
            continue;
        }

        let reloaded = match &content {
            Ok(text) => reload(text).map_err(|reason| format!("invalid configuration file {file}: {reason}")),
            Err(error) => Err(format!("failed to read configuration file {file}: {error}")),
        };
        if tasks::report(reloaded.map_err(|reason| format!("{reason}; keeping the previous configuration"))).is_some() {
            tracing::info!(%file, "reloaded configuration file");
        }
        last_content = content.ok();
    }
}

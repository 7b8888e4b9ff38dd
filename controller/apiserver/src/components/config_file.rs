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
    let found = meta::kind(&value);
    let version = meta::api_version(&value);
    if found != kind || !versions.contains(&version) {
        let wanted = versions.join(" or ");
        return Err(format!("found kind {found:?} of {version:?}; expected kind {kind:?} of {wanted}"));
    }

    if let Some(fields) = value.as_object_mut() {
        for field in ["kind", "apiVersion", "metadata"] {
            fields.shift_remove(field);
        }
    }
    without_nulls(&mut value);
    serde_path_to_error::deserialize(&value).map_err(|error| match error.path().to_string().as_str() {
        "." => error.inner().to_string(),
        field => format!("{field}: {}", error.inner()),
    })
}

/// Treats null fields as absent, as upstream does.
fn without_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(without_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(without_nulls),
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

/// Calls `take` each time the file's content changes. Invalid content is logged once, and the previous configuration
/// stays in effect.
pub async fn watch_file(path: PathBuf, mut take: impl FnMut(&str) -> Result<(), String>) -> TaskResult {
    let file = path.display();
    let mut known = tokio::fs::read_to_string(&path).await.ok();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let read = tokio::fs::read_to_string(&path).await;
        if read.as_ref().ok() == known.as_ref() {
            continue;
        }

        let reloaded = match &read {
            Ok(text) => take(text).map_err(|reason| format!("invalid configuration file {file}: {reason}")),
            Err(error) => Err(format!("failed to read configuration file {file}: {error}")),
        };
        if tasks::report(reloaded.map_err(|reason| format!("{reason}; keeping the previous configuration"))).is_some() {
            tracing::info!(%file, "reloaded configuration file");
        }
        known = read.ok();
    }
}

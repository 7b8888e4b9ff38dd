//! Configuration files of the server's own: read strictly, so that a word that is misspelt stops the start instead of meaning nothing, and read again when they change.

use crate::decode;
use anyhow::Context as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::validate::FieldError;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often it is looked whether a file says something else: reading a short file costs less than being told of it by the system.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reads a document of this kind, YAML or JSON.
///
/// # Errors
/// The first thing that is wrong, with the field where there is one.
pub fn parse<T: DeserializeOwned>(text: &str, kind: &str, versions: &[&str]) -> Result<T, String> {
    let document = decode::yaml(text.as_bytes())?;
    if let Some(twice) = document.duplicates.first() {
        return Err(twice.clone());
    }
    let mut value = document.value;
    let (found, version) = (meta::kind(&value), meta::api_version(&value));
    if found != kind || !versions.contains(&version) {
        let wanted = versions.join(" or ");
        return Err(format!("it has kind {found:?} of {version:?}; kind {kind:?} of {wanted} is needed"));
    }
    if let Some(fields) = value.as_object_mut() {
        ["kind", "apiVersion", "metadata"].iter().for_each(|field| drop(fields.shift_remove(*field)));
    }
    without_nulls(&mut value);
    serde_path_to_error::deserialize(value).map_err(|error| match error.path().to_string().as_str() {
        "." => error.inner().to_string(),
        field => format!("{field}: {}", error.inner()),
    })
}

/// A field that is null is one that is not there, as upstream reads it.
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

/// All that is wrong, as one error.
///
/// # Errors
/// There is something.
pub fn refuse(problems: &[FieldError]) -> Result<(), String> {
    match problems {
        [] => Ok(()),
        some => Err(some.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")),
    }
}

/// Reads a file by `read`.
///
/// # Errors
/// With the name of the file: it cannot be read, or what `read` says.
pub fn load<T>(path: &Path, read: impl FnOnce(&str) -> Result<T, String>) -> anyhow::Result<T> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    read(&text).map_err(|why| anyhow::anyhow!("{}: {why}", path.display()))
}

/// Hands over what the file says each time that it says something else than at the start. What cannot be taken is told once in the log, and what was there stays.
pub async fn follow(path: PathBuf, mut take: impl FnMut(&str) -> Result<(), String>) {
    let mut known = tokio::fs::read_to_string(&path).await.ok();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let now = tokio::fs::read_to_string(&path).await;
        let Ok(text) = now else {
            if known.take().is_some() {
                tracing::error!(file = %path.display(), "a configuration file cannot be read any more; what it said stays in force");
            }
            continue;
        };
        if known.as_ref() == Some(&text) {
            continue;
        }
        match take(&text) {
            Ok(()) => tracing::info!(file = %path.display(), "a configuration file has changed, and is in force"),
            Err(why) => {
                tracing::error!(file = %path.display(), %why, "a configuration file is wrong; what it said before stays in force");
            }
        }
        known = Some(text);
    }
}

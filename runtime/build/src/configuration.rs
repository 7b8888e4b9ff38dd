//! The OCI image configuration, which a build inherits from its base image, modifies and writes.
//!
//! Source: OCI image specification, config.md. `Healthcheck`, `Shell` and `OnBuild` are Docker extensions.

use crate::error::{Error, Result};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use skiff_runtime::image::LayerRecord;
use std::collections::BTreeMap;

/// The maximum configuration size that stores accept.
const BYTES_MAX: usize = 4 << 20;
/// The default `PATH` of an image that sets none.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The image configuration document.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// Creation time of the newest layer (RFC 3339).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    pub architecture: String,
    pub os: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
    #[serde(deserialize_with = "nullable")]
    pub config: Execution,
    pub rootfs: RootFs,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<History>,
}

/// The execution parameters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Execution {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed_ports: BTreeMap<String, Value>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Health>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub on_build: Vec<String>,
    /// Unknown fields inherited from the base image.
    #[serde(flatten)]
    pub others: Map<String, Value>,
}

/// Docker's health check; times in nanoseconds, 0 for its defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Health {
    /// `NONE`, `CMD` and a program, or `CMD-SHELL` and a command line.
    #[serde(deserialize_with = "nullable")]
    pub test: Vec<String>,
    #[serde(skip_serializing_if = "is_zero")]
    pub interval: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub start_period: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub start_interval: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u64,
}

/// The layers' diff IDs, lowest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootFs {
    pub r#type: String,
    #[serde(deserialize_with = "nullable")]
    pub diff_ids: Vec<String>,
}

/// The history entry of one instruction.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub empty_layer: bool,
}

impl Configuration {
    /// Returns the configuration of an empty image.
    pub fn scratch() -> Configuration {
        Configuration {
            architecture: skiff_runtime::image::architecture().into(),
            os: "linux".into(),
            config: Execution { env: vec![format!("PATH={PATH}")], working_dir: "/".into(), ..Execution::default() },
            ..Configuration::default()
        }
    }

    /// Serializes the configuration with these layers.
    ///
    /// # Errors
    /// Fails if it is too large.
    pub fn document(&self, layers: &[LayerRecord]) -> Result<Vec<u8>> {
        let diff_ids = layers.iter().map(|layer| layer.diff_id.to_string()).collect();
        let complete = Configuration { rootfs: RootFs { r#type: "layers".into(), diff_ids }, ..self.clone() };
        let text = serde_json::to_vec(&complete)
            .map_err(|error| Error::new(format!("write the image's configuration: {error}")))?;
        if text.len() > BYTES_MAX {
            let message = format!("the image's configuration has {} bytes, more than {BYTES_MAX}", text.len());
            return Err(Error::new(format!("{message}: it includes all labels, variables and history")));
        }
        Ok(text)
    }
}

impl Execution {
    /// A variable's value.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.env.iter().find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
    }

    /// Sets a variable, in place if it exists.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        let entry = format!("{name}={value}");
        match self.env.iter_mut().find(|existing| existing.split('=').next() == Some(name)) {
            Some(existing) => *existing = entry,
            None => self.env.push(entry),
        }
    }
}

/// Some builders write `null` for empty values.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> std::result::Result<T, D::Error> {
    Ok(Option::<T>::deserialize(input)?.unwrap_or_default())
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unchanged fields, including unknown ones, are preserved.
    #[test]
    fn preserves_base_configuration() {
        let text = r#"{"created":"2026-01-01T00:00:00Z","architecture":"amd64","os":"linux","config":{"Env":["A=1"],"Cmd":null,"Shell":["sh"],
            "Healthcheck":{"Test":["NONE"]},"ArgsEscaped":true},"rootfs":{"type":"layers","diff_ids":[]},"history":null}"#;
        let mut configuration: Configuration = serde_json::from_str(text).unwrap();
        configuration.config.set_variable("A", "2");
        configuration.config.set_variable("AB", "3=4");

        assert_eq!(
            (
                configuration.config.variable("A"),
                configuration.config.variable("AB"),
                configuration.config.variable("B")
            ),
            (Some("2"), Some("3=4"), None)
        );

        let written = String::from_utf8(configuration.document(&[]).unwrap()).unwrap();
        let expected = r#"{"created":"2026-01-01T00:00:00Z","architecture":"amd64","os":"linux","config":{"Env":["A=2","AB=3=4"],"Healthcheck":{"Test":["NONE"]},"Shell":["sh"],"ArgsEscaped":true},"rootfs":{"type":"layers","diff_ids":[]}}"#;
        assert_eq!(written, expected);
    }
}

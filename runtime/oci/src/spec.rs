//! The JSON documents of the OCI image specification.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An image's execution parameters. Field names are those of the OCI image configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `user[:group]`.
    #[serde(deserialize_with = "nullable")]
    pub user: String,
    /// `NAME=value` each.
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    /// The start of the command line.
    #[serde(deserialize_with = "nullable")]
    pub entrypoint: Vec<String>,
    /// Default arguments after the entrypoint.
    #[serde(deserialize_with = "nullable")]
    pub cmd: Vec<String>,
    /// Working directory; empty is `/`.
    #[serde(deserialize_with = "nullable")]
    pub working_dir: String,
    /// Signal for graceful termination: `SIGQUIT`, or a number; empty is SIGTERM.
    #[serde(deserialize_with = "nullable")]
    pub stop_signal: String,
    /// Arbitrary metadata.
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    /// Paths declared with `VOLUME`.
    #[serde(deserialize_with = "nullable")]
    pub volumes: BTreeMap<String, serde_json::Value>,
    /// `80/tcp` and so on.
    #[serde(deserialize_with = "nullable")]
    pub exposed_ports: BTreeMap<String, serde_json::Value>,
}

impl ImageConfig {
    /// Environment as pairs; entries without `=` are left out.
    pub fn env_pairs(&self) -> Vec<(String, String)> {
        let pairs = self.env.iter().filter_map(|entry| entry.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

/// Some builders write `null` for empty values.
pub(crate) fn nullable<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> std::result::Result<T, D::Error> {
    Ok(Option::<T>::deserialize(input)?.unwrap_or_default())
}

/// The parts of an image's configuration blob that we read (OCI image specification, config.md).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigBlob {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    pub created: String,
    #[serde(deserialize_with = "nullable")]
    pub architecture: String,
    #[serde(deserialize_with = "nullable")]
    pub os: String,
    #[serde(deserialize_with = "nullable")]
    pub config: ImageConfig,
    pub rootfs: RootFs,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootFs {
    pub r#type: String,
    #[serde(deserialize_with = "nullable")]
    pub diff_ids: Vec<String>,
}

/// A pointer to a blob (OCI image specification, descriptor.md).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Descriptor {
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

/// A manifest or an index, depending on which fields are set.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    pub schema_version: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub media_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Descriptor>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<Descriptor>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub manifests: Vec<Descriptor>,
}

pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";
pub const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
pub const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// This machine's architecture as images name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The entry of an index that a machine of this architecture can run.
pub fn choose_for<'m>(manifests: &'m [Descriptor], architecture: &str) -> Option<&'m Descriptor> {
    let matches_platform = |entry: &&Descriptor| {
        entry.platform.as_ref().is_some_and(|platform| platform.os == "linux" && platform.architecture == architecture)
    };
    let has_no_platform = |entry: &&Descriptor| entry.platform.is_none();
    // The baseline runs on every CPU; `amd64/v4` does not.
    let level = |entry: &&'m Descriptor| {
        let variant = entry.platform.as_ref().map_or("", |platform| platform.variant.trim_start_matches('v'));
        if matches!((architecture, variant), ("amd64", "1") | ("arm64", "8")) { "" } else { variant }
    };
    manifests.iter().filter(matches_platform).min_by_key(level).or_else(|| manifests.iter().find(has_no_platform))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_configurations_from_real_builders() {
        let text = r#"{"architecture":"amd64","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":null,"Entrypoint":["/a"],
            "User":null,"WorkingDir":null,"StopSignal":null,"Labels":null,"Volumes":{"/data":{}},"ArgsEscaped":true},"rootfs":{"type":"layers","diff_ids":["sha256:0"]}}"#;
        let blob: ConfigBlob = serde_json::from_str(text).unwrap();

        assert_eq!(blob.config.env_pairs(), [("PATH".to_owned(), "/bin".to_owned())]);
        assert!(blob.config.cmd.is_empty());
        assert_eq!(blob.config.volumes.len(), 1);
    }

    #[test]
    fn the_baseline_variant_is_chosen() {
        let check = |architecture: &str, variants: &[&str], expected: &str| {
            let entry = |variant: &&str| {
                let platform =
                    Platform { architecture: architecture.into(), os: "linux".into(), variant: (*variant).into() };
                Descriptor { digest: (*variant).into(), platform: Some(platform), ..Descriptor::default() }
            };
            let entries: Vec<_> = variants.iter().map(entry).collect();
            assert_eq!(choose_for(&entries, architecture).unwrap().digest, expected);
        };

        check("amd64", &["v4", "v2", ""], "");
        check("amd64", &["v4", "v1", ""], "v1");
        check("amd64", &["v4", "v2"], "v2");
        check("arm64", &["v9", "v8"], "v8");
    }
}

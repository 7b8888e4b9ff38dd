//! Typed representation of a stored CRD. Schemas remain unparsed JSON.

use serde::{Deserialize, Deserializer};
use skiff_json::RawValue;
use skiff_json::Value;

pub const CONDITION_NAMES_ACCEPTED: &str = "NamesAccepted";
pub const CONDITION_ESTABLISHED: &str = "Established";
pub const CONDITION_TERMINATING: &str = "Terminating";

/// Strips the leading dot from a field path (`.spec.replicas`).
pub(crate) fn strip_leading_dot(path: &str) -> String {
    path.strip_prefix('.').unwrap_or(path).to_string()
}

/// Deserializes null as the default value.
fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(decoder: D) -> Result<T, D::Error> {
    Option::deserialize(decoder).map(Option::unwrap_or_default)
}

/// A CustomResourceDefinition. Missing fields are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Definition {
    #[serde(deserialize_with = "or_empty")]
    pub metadata: Metadata,
    #[serde(deserialize_with = "or_empty")]
    pub spec: Spec,
    #[serde(deserialize_with = "or_empty")]
    pub status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[serde(deserialize_with = "or_empty")]
    pub name: String,
    #[serde(deserialize_with = "or_empty")]
    pub uid: String,
    /// Incremented on every spec change.
    #[serde(deserialize_with = "or_empty")]
    pub generation: i64,
    pub deletion_timestamp: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub finalizers: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Spec {
    #[serde(deserialize_with = "or_empty")]
    pub conversion: Conversion,
    #[serde(deserialize_with = "or_empty")]
    pub group: String,
    #[serde(deserialize_with = "or_empty")]
    pub scope: Scope,
    #[serde(deserialize_with = "or_empty")]
    pub names: Names,
    #[serde(deserialize_with = "or_empty")]
    pub versions: Vec<Version>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Scope {
    Cluster,
    #[default]
    Namespaced,
}

/// The conversion strategy between versions.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Conversion {
    /// `None` or `Webhook`.
    #[serde(deserialize_with = "or_empty")]
    pub strategy: String,
    #[serde(deserialize_with = "or_empty")]
    pub webhook: ConversionWebhook,
}

/// The conversion webhook's configuration.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConversionWebhook {
    pub client_config: Value,
    #[serde(deserialize_with = "or_empty")]
    pub conversion_review_versions: Vec<String>,
}

/// The names of a custom resource.
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Names {
    #[serde(deserialize_with = "or_empty")]
    pub plural: String,
    #[serde(deserialize_with = "or_empty")]
    pub singular: String,
    #[serde(deserialize_with = "or_empty")]
    pub short_names: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub kind: String,
    #[serde(deserialize_with = "or_empty")]
    pub list_kind: String,
    #[serde(deserialize_with = "or_empty")]
    pub categories: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Version {
    #[serde(deserialize_with = "or_empty")]
    pub name: String,
    #[serde(deserialize_with = "or_empty")]
    pub served: bool,
    #[serde(deserialize_with = "or_empty")]
    pub storage: bool,
    #[serde(deserialize_with = "or_empty")]
    pub deprecated: bool,
    pub deprecation_warning: Option<String>,
    #[serde(deserialize_with = "or_empty")]
    pub schema: Validation,
    #[serde(deserialize_with = "or_empty")]
    pub subresources: Subresources,
    #[serde(deserialize_with = "or_empty")]
    pub additional_printer_columns: Vec<PrinterColumn>,
    #[serde(deserialize_with = "or_empty")]
    pub selectable_fields: Vec<SelectableField>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Validation {
    #[serde(rename = "openAPIV3Schema")]
    pub schema: Option<Box<RawValue>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Subresources {
    pub status: Option<serde::de::IgnoredAny>,
    pub scale: Option<ScalePaths>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScalePaths {
    #[serde(deserialize_with = "or_empty")]
    pub spec_replicas_path: String,
    #[serde(deserialize_with = "or_empty")]
    pub status_replicas_path: String,
    #[serde(deserialize_with = "or_empty")]
    pub label_selector_path: String,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PrinterColumn {
    #[serde(deserialize_with = "or_empty")]
    pub name: String,
    #[serde(rename = "type")]
    #[serde(deserialize_with = "or_empty")]
    pub type_: String,
    #[serde(deserialize_with = "or_empty")]
    pub format: String,
    #[serde(deserialize_with = "or_empty")]
    pub description: String,
    #[serde(deserialize_with = "or_empty")]
    pub priority: i32,
    #[serde(deserialize_with = "or_empty")]
    pub json_path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SelectableField {
    #[serde(deserialize_with = "or_empty")]
    pub json_path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    #[serde(deserialize_with = "or_empty")]
    pub accepted_names: Names,
    #[serde(deserialize_with = "or_empty")]
    pub conditions: Vec<Condition>,
    #[serde(deserialize_with = "or_empty")]
    pub stored_versions: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Condition {
    #[serde(rename = "type")]
    #[serde(deserialize_with = "or_empty")]
    pub type_: String,
    #[serde(deserialize_with = "or_empty")]
    pub status: String,
}

impl Definition {
    /// Parses a CRD.
    ///
    /// # Errors
    /// Fails if the JSON is not a CRD.
    pub fn read(json: &[u8]) -> Result<Definition, skiff_json::Error> {
        skiff_json::from_slice(json)
    }

    /// Whether a condition is `True`.
    pub fn is(&self, condition: &str) -> bool {
        self.status.conditions.iter().any(|entry| entry.type_ == condition && entry.status == "True")
    }

    /// Whether both CRDs produce the same kinds, ignoring other status fields.
    pub fn is_served_as(&self, other: &Definition) -> bool {
        let parts = |definition: &'_ Definition| (definition.metadata.generation, definition.is(CONDITION_ESTABLISHED));
        self.metadata.uid == other.metadata.uid
            && parts(self) == parts(other)
            && self.status.accepted_names == other.status.accepted_names
    }

    pub fn is_being_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }
}

/// The finalizer that blocks deletion of a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

//! The object metadata fields that the control plane reads.

use crate::owner::Owner;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer};
use skiff_types::meta::parse_time;
use skiff_types::read::Decode;
use std::collections::BTreeMap;

/// Labels, or annotations.
pub type Labels = BTreeMap<String, String>;

/// The decoded metadata fields. Others are skipped.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub uid: String,
    pub resource_version: String,
    pub generation: Option<i64>,
    pub labels: Labels,
    pub annotations: Labels,
    pub owner_references: Vec<Owner>,
    pub finalizers: Vec<String>,
    #[serde(deserialize_with = "time")]
    pub creation_timestamp: Option<Timestamp>,
    /// Its presence means that the object is being deleted, even if it is not a valid time.
    pub deletion_timestamp: Option<String>,
    pub deletion_grace_period_seconds: Option<i64>,
}

/// Decodes only an object's metadata.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MetadataOnly {
    pub metadata: Metadata,
}

impl Decode for MetadataOnly {}

/// Decodes a timestamp, treating an invalid one as absent.
pub(crate) fn time<'de, D: Deserializer<'de>>(decoder: D) -> Result<Option<Timestamp>, D::Error> {
    let text = Option::<String>::deserialize(decoder)?;
    Ok(text.as_deref().and_then(parse_time))
}

/// Extracts the identity fields from an object that is cached in its upstream type.
impl From<&ObjectMeta> for Metadata {
    fn from(meta: &ObjectMeta) -> Metadata {
        Metadata {
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone().unwrap_or_default(),
            owner_references: meta.owner_references.iter().flatten().map(Owner::from).collect(),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
            deletion_timestamp: meta.deletion_timestamp.as_ref().map(|_| String::new()),
            ..Metadata::default()
        }
    }
}

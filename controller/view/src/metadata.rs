//! The metadata of any object, as far as somebody decides by it.

use crate::owner::Owner;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer};
use skiff_api::meta::parse_time;
use skiff_types::read::Decode;
use std::collections::BTreeMap;

/// Labels, or annotations.
pub type Labels = BTreeMap<String, String>;

/// What is read of an object's metadata; the rest is passed over.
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
    /// That it is there says that the object is being deleted, whatever time it is.
    pub deletion_timestamp: Option<String>,
    pub deletion_grace_period_seconds: Option<i64>,
}

/// An object of which nothing but the metadata is read.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct JustMetadata {
    pub metadata: Metadata,
}

impl Decode for JustMetadata {}

/// A time; one that cannot be read is absent.
pub(crate) fn time<'de, D: Deserializer<'de>>(decoder: D) -> Result<Option<Timestamp>, D::Error> {
    let text = Option::<String>::deserialize(decoder)?;
    Ok(text.as_deref().and_then(parse_time))
}

/// What makes an identity, of an object that is kept in upstream's type.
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

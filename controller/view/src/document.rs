//! Objects that are kept as their JSON: those by which volume drivers and Gateways are steered, of which some are of kinds that users define.

use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::row::{Around, Row};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value};
use skiff_types::read::Decode;
use std::sync::Arc;

/// An object, but for who wrote which field.
#[derive(Debug)]
pub struct Document {
    pub identity: Arc<Identity>,
    pub json: Value,
}

impl Row for Document {
    type Json = Map<String, Value>;

    fn metadata(json: &mut Self::Json) -> Metadata {
        let metadata = json.entry("metadata").or_insert(Value::Null);
        if let Some(fields) = metadata.as_object_mut() {
            fields.shift_remove("managedFields");
        }
        Metadata::from(&ObjectMeta::decode(metadata.to_string().as_bytes()).unwrap_or_default())
    }

    fn new(json: Self::Json, _: Metadata, around: Around<'_>) -> Document {
        Document { identity: around.identity, json: Value::Object(json) }
    }
}

//! `Document`: an API object cached as an untyped JSON value. Used for CSI and Gateway API kinds, some of which are
//! CRDs.

use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::row::{Row, RowContext};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_json::{Map, Value};
use skiff_types::read::Decode;
use std::sync::Arc;

/// An object without `managedFields`.
#[derive(Debug)]
pub struct Document {
    pub identity: Arc<Identity>,
    pub json: Value,
}

impl Row for Document {
    type Json = Map;

    fn metadata(json: &mut Self::Json) -> Metadata {
        let metadata = json.entry("metadata").or_insert(Value::Null);
        if let Some(fields) = metadata.as_object_mut() {
            fields.shift_remove("managedFields");
        }
        Metadata::from(&ObjectMeta::decode(metadata.to_string().as_bytes()).unwrap_or_default())
    }

    fn new(json: Self::Json, _: Metadata, context: RowContext<'_>) -> Document {
        Document { identity: context.identity, json: Value::Object(json) }
    }
}

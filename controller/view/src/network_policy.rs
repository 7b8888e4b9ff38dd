//! The cached form of a NetworkPolicy: its compiled rules, plus the raw bytes that are sent to nodes.

use crate::metadata::Metadata;
use crate::packed::Packed;
use crate::row::{Row, RowContext};
use k8s_openapi::api::networking::v1;
use serde::Deserialize;
use skiff_json::Value;
use skiff_objects::network_policy::NetworkPolicy as Meaning;
use skiff_types::read::Decode;

/// A cached NetworkPolicy.
#[derive(Clone, Debug)]
pub struct NetworkPolicy {
    pub packed: Packed<v1::NetworkPolicy>,
    pub compiled: Meaning,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PolicyJson {
    metadata: Metadata,
    spec: Value,
}

impl Decode for PolicyJson {}

impl Row for NetworkPolicy {
    type Json = PolicyJson;

    fn metadata(json: &mut PolicyJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: PolicyJson, metadata: Metadata, context: RowContext<'_>) -> NetworkPolicy {
        let compiled = Meaning::new(&context.identity.key.namespace, &json.spec);
        NetworkPolicy { packed: Packed::of(metadata.labels, context), compiled }
    }
}

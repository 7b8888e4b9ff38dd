//! NetworkPolicies: what they mean stands beside the bytes, which nodes are told as they are.

use crate::bytes::Packed;
use crate::metadata::Metadata;
use crate::row::{Around, Row};
use k8s_openapi::api::networking::v1;
use serde::Deserialize;
use serde_json::Value;
use skiff_api::network_policy::NetworkPolicy as Meaning;
use skiff_types::read::Decode;

/// A NetworkPolicy as its bytes.
#[derive(Clone, Debug)]
pub struct NetworkPolicy {
    pub whole: Packed<v1::NetworkPolicy>,
    pub means: Meaning,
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

    fn new(json: PolicyJson, rest: Metadata, around: Around<'_>) -> NetworkPolicy {
        let means = Meaning::new(&around.identity.key.namespace, &json.spec);
        NetworkPolicy { whole: Packed::of(rest.labels, around), means }
    }
}

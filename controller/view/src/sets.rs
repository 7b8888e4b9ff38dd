//! ReplicaSets: a Deployment keeps ten old ones, each with a whole template. They are bytes; what everybody asks of all of them stands beside.

use crate::bytes::Packed;
use crate::metadata::Metadata;
use crate::row::{Around, Row};
use k8s_openapi::api::apps::v1;
use serde::Deserialize;
use serde_json::Value;
use skiff_api::selector::LabelSelector;
use skiff_types::read::Decode;

/// A ReplicaSet as its bytes.
#[derive(Clone, Debug)]
pub struct ReplicaSet {
    pub whole: Packed<v1::ReplicaSet>,
    /// How many pods it asks for.
    pub replicas: i32,
    /// Which pods it means; one that cannot be read means none.
    pub selector: LabelSelector,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SetJson {
    metadata: Metadata,
    spec: Spec,
}

impl Decode for SetJson {}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    replicas: Option<i32>,
    selector: Value,
}

impl Row for ReplicaSet {
    type Json = SetJson;

    fn metadata(json: &mut SetJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: SetJson, rest: Metadata, around: Around<'_>) -> ReplicaSet {
        ReplicaSet {
            whole: Packed::of(rest.labels, around),
            replicas: json.spec.replicas.unwrap_or(1),
            selector: LabelSelector::from_json(&json.spec.selector).unwrap_or_else(|_| LabelSelector::nothing()),
        }
    }
}

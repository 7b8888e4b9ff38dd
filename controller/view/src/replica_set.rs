//! The cached form of a ReplicaSet. A Deployment retains ten old ones with full templates, so they are stored as bytes,
//! with the commonly read fields decoded.

use crate::metadata::Metadata;
use crate::packed::Packed;
use crate::row::{Row, RowContext};
use k8s_openapi::api::apps::v1;
use serde::Deserialize;
use skiff_failover::listening::{EXPECTED_PORTS, PortSet};
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_types::read::Decode;

/// A cached ReplicaSet.
#[derive(Clone, Debug)]
pub struct ReplicaSet {
    pub packed: Packed<v1::ReplicaSet>,
    /// The desired replica count.
    pub replicas: i32,
    /// Its pod selector. An invalid one matches nothing.
    pub selector: LabelSelector,
    /// The annotation [`EXPECTED_PORTS`].
    pub expected_ports: Option<PortSet>,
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

    fn new(json: SetJson, metadata: Metadata, context: RowContext<'_>) -> ReplicaSet {
        ReplicaSet {
            expected_ports: metadata.annotations.get(EXPECTED_PORTS).map(|text| PortSet::parse(text)),
            packed: Packed::of(metadata.labels, context),
            replicas: json.spec.replicas.unwrap_or(1),
            selector: LabelSelector::from_json(&json.spec.selector).unwrap_or_else(|_| LabelSelector::nothing()),
        }
    }
}

//! A ReplicaSet with its pods, as the input of one reconciliation.

use crate::parent::{Parent, Workload};
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use serde_json::Value;
use skiff_api::selector::LabelSelector;

pub(super) const SETS: Workload = Workload { group: "apps", plural: "replicasets", kind: "ReplicaSet" };

/// Equal pods of which there shall be so many, whichever kind asks for them.
pub(super) struct Crew<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) set: &'a ReplicaSet,
    pub(super) selector: &'a LabelSelector,
    /// The whole object, with another status.
    pub(super) with_status: &'a dyn Fn(ReplicaSetStatus) -> Value,
}

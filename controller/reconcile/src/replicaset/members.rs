//! A ReplicaSet with its pods, as the input of one reconciliation.

use crate::parent::{Parent, Workload};
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;

pub(super) const SETS: Workload = Workload { group: "apps", plural: "replicasets", kind: "ReplicaSet" };

/// The reconcile state shared by ReplicaSets and ReplicationControllers.
pub(super) struct ReplicaSetState<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) set: &'a ReplicaSet,
    pub(super) selector: &'a LabelSelector,
    /// Builds the full object with a new status.
    pub(super) with_status: &'a dyn Fn(ReplicaSetStatus) -> Value,
}

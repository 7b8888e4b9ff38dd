//! A ReplicaSet with its pods, as the input of one reconciliation.

use super::names;
use crate::action::Context;
use crate::parent::{Parent, Workload};
use crate::replacement;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use skiff_failover::fencing::SPARE_FOR;
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_view::Pod;

pub(super) const SETS: Workload = Workload { group: "apps", plural: "replicasets", kind: "ReplicaSet" };

/// The reconcile state shared by ReplicaSets and ReplicationControllers.
pub(super) struct ReplicaSetState<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) set: &'a ReplicaSet,
    pub(super) selector: &'a LabelSelector,
    /// Builds the full object with a new status.
    pub(super) with_status: &'a dyn Fn(ReplicaSetStatus) -> Value,
}

impl ReplicaSetState<'_> {
    /// A new pod of the same replica as `of`, which runs the digests that `images` runs.
    pub(super) fn spare(&self, context: &Context<'_>, of: &Pod, images: Option<&Pod>) -> Option<Value> {
        let mut object = names::pod(context.view, self.parent, self.set.spec.as_ref()?.template.as_ref()?);
        object["metadata"]["annotations"][SPARE_FOR] = of.replica_id().into();
        if let Some(original) = images {
            replacement::inherit_images(context.view, original, &mut object);
        }
        Some(object)
    }
}

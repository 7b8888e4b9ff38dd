//! Admission step that lets only Skiff's controllers change the annotations with their state
//! ([`skiff_types::state_annotations`]). Another client's change is dropped, because tools send whole objects back.

use super::Admission;
use crate::components::auth::user::{MASTERS, UserInfo};
use skiff_api::Kind;
use skiff_json::Value;
use skiff_types::rollback::Rollback;
use skiff_types::{meta, state_annotations};

const HELM_MANAGER: &str = "helm";
/// The users of the rollouts task, and of the autoscaler, volume and snapshot controllers.
const WRITERS: [&str; 4] = [
    "system:apiserver",
    "system:serviceaccount:kube-system:horizontal-pod-autoscaler",
    "system:serviceaccount:kube-system:persistent-volume-binder",
    "system:serviceaccount:kube-system:csi-controller",
];

pub fn protect(admission: &Admission<'_>, object: &mut Value) {
    let kind = &admission.call.kind;
    let annotations = state_annotations::of_kind(&kind.group, &kind.kind);
    if annotations.is_empty() || may_write(&admission.call.user, admission.old.is_none()) {
        return;
    }

    for annotation in annotations {
        annotation.restore(object, admission.old.unwrap_or(&Value::Null));
    }

    if let Some(old) = admission.old.filter(|_| kind.group == "apps" && admission.call.info.subresource.is_empty()) {
        Rollback::end_on_update(object, old);

        // Helm 4 applies an unchanged workload too, and would fail at once on the report of the previous attempt.
        if admission.call.manager() == HELM_MANAGER {
            state_annotations::ROLLBACK.remove(object);
        }
    }
}

/// Starts a generation when a rollback ends, so that clients ignore the status that still reports it.
pub fn outdate_rollback_status(kind: &Kind, new: &mut Value, old: &Value) {
    if kind.group == "apps" && Rollback::of(old).is_some() && Rollback::of(new).is_none() {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    }
}

/// An administrator may create an object with its state, to restore it from a backup.
fn may_write(user: &UserInfo, is_create: bool) -> bool {
    WRITERS.contains(&user.name.as_str()) || is_create && user.is_in(MASTERS)
}

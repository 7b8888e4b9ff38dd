//! Admission step that ends the report of an automatic rollback when a client deploys the workload again.

use super::Admission;
use skiff_api::Kind;
use skiff_json::Value;
use skiff_objects::rollback::Rollback;
use skiff_objects::state_annotations;
use skiff_types::meta;

const HELM_MANAGER: &str = "helm";
/// The user of the task that rolls back.
const REPORTER: &str = "system:apiserver";

pub fn end_on_deploy(admission: &Admission<'_>, object: &mut Value) {
    let call = &admission.call;
    let Some(old) = admission.old else { return };
    let is_workload = ["Deployment", "StatefulSet", "DaemonSet"].iter().any(|kind| call.kind.is("apps", kind));
    if !is_workload || !call.info.subresource.is_empty() || call.user.name == REPORTER {
        return;
    }

    Rollback::end_on_update(object, old);

    // Helm 4 applies an unchanged workload too, and would fail at once on the report of the previous attempt.
    if call.manager() == HELM_MANAGER {
        state_annotations::ROLLBACK.remove(object);
    }
}

/// Starts a generation when a rollback ends, so that clients ignore the status that still reports it.
pub fn outdate_rollback_status(kind: &Kind, new: &mut Value, old: &Value) {
    if kind.group == "apps" && Rollback::of(old).is_some() && Rollback::of(new).is_none() {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    }
}

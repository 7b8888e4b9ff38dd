//! The PVCs of a StatefulSet's pods. Each ordinal has its own, which outlive the pod unless the retention policy is
//! `Delete`.
//!
//! The PVC's owner reference implements that policy: it points to the set, or to a pod that is being scaled down.

use super::{STATEFUL, StatefulSetState};
use crate::action::{Action, Plan, value};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use skiff_json::json;
use skiff_view::{Identity, Key, Owner, Pod, Resource, View};
use std::sync::Arc;

fn resource() -> Resource {
    Resource::new("", "v1", "persistentvolumeclaims")
}

fn templates<'a>(state: &'a StatefulSetState<'_>) -> impl Iterator<Item = (&'a str, &'a PersistentVolumeClaim)> {
    let templates = state.spec.volume_claim_templates.iter().flatten();
    templates.filter_map(|template| Some((template.metadata.name.as_deref()?, template)))
}

fn name(state: &StatefulSetState<'_>, template: &str, ordinal: i32) -> String {
    format!("{template}-{}-{ordinal}", state.parent.name())
}

/// Pairs of template name and PVC name for this ordinal.
pub fn names(state: &StatefulSetState<'_>, ordinal: i32) -> Vec<(String, String)> {
    templates(state).map(|(template, _)| (template.to_owned(), name(state, template, ordinal))).collect()
}

fn existing<'v>(
    view: &'v View,
    state: &StatefulSetState<'_>,
    template: &str,
    ordinal: i32,
) -> Option<&'v Arc<Identity>> {
    view.identity_at(&resource(), &Key::new(state.parent.namespace(), name(state, template, ordinal)))
}

/// Creates an ordinal's missing PVCs. Returns false if one is terminating, so the pod must wait for a new one.
pub fn ensure(view: &View, state: &StatefulSetState<'_>, ordinal: i32, plan: &mut Plan) -> bool {
    let mut are_usable = true;
    for (template_name, template) in templates(state) {
        match existing(view, state, template_name, ordinal) {
            Some(claim) => are_usable &= !claim.deleting,
            None => plan.push(create(state, template, name(state, template_name, ordinal))),
        }
    }
    are_usable
}

fn create(state: &StatefulSetState<'_>, template: &PersistentVolumeClaim, name: String) -> Action {
    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(state.spec.selector.match_labels.clone().unwrap_or_default());

    let mut meta = json!({"name": name, "namespace": state.parent.namespace(), "labels": labels});
    if let Some(annotations) = &template.metadata.annotations {
        meta["annotations"] = json!(annotations);
    }
    let owners = owners(state, None);
    if !owners.is_empty() {
        meta["ownerReferences"] = json!(owners);
    }

    let object =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": value(&template.spec)});
    Action::Create { resource: resource(), object, announce: None }
}

/// The desired owner of a PVC: the `condemned` pod with `whenScaled: Delete`, else the set with `whenDeleted: Delete`,
/// else none.
fn owners(state: &StatefulSetState<'_>, condemned: Option<&Pod>) -> Vec<Owner> {
    let policy = state.spec.persistent_volume_claim_retention_policy.as_ref();
    let is_delete = |action: Option<&String>| action.is_some_and(|action| action == "Delete");
    match condemned {
        Some(pod) if is_delete(policy.and_then(|policy| policy.when_scaled.as_ref())) => vec![Owner {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: pod.identity.key.name.clone(),
            uid: pod.identity.uid.clone(),
            controller: true,
            blocks_deletion: true,
        }],
        _ if is_delete(policy.and_then(|policy| policy.when_deleted.as_ref())) => {
            vec![Owner::from(&state.parent.reference())]
        }
        _ => Vec::new(),
    }
}

/// Updates the owners of a pod's PVCs. Other owners are retained, and a PVC with another controller is not adopted.
/// Returns true if no change was needed.
pub fn sync_owners(
    view: &View,
    state: &StatefulSetState<'_>,
    ordinal: i32,
    condemned: Option<&Pod>,
    plan: &mut Plan,
) -> bool {
    let mut is_settled = true;
    for (template, _) in templates(state) {
        let Some(claim) = existing(view, state, template, ordinal).filter(|claim| !claim.deleting) else { continue };
        let set = state.parent.name();
        let pod = format!("{set}-{ordinal}");

        let is_ours = |owner: &&Owner| {
            owner.kind == "Pod" && *owner.name == *pod || owner.kind == STATEFUL.kind && *owner.name == *set
        };
        let has_other_controller = claim.owners.iter().any(|owner| owner.controller && !is_ours(&owner));
        let desired = if has_other_controller { Vec::new() } else { owners(state, condemned) };

        if !claim.owners.iter().filter(is_ours).eq(desired.iter()) {
            let others = claim.owners.iter().filter(|owner| !is_ours(owner)).cloned();
            let owners: Vec<_> = others.chain(desired).collect();
            plan.push(Action::Change {
                object: claim.clone(),
                patch: json!({"metadata": {"ownerReferences": owners}}),
            });
            is_settled = false;
        }
    }
    is_settled
}

//! Reconciles one PV: its phase, and reclaiming after its PVC is deleted.

use super::{PROVISIONED_BY, note, volumes};
use crate::action::{Action, Context, Plan, time, value};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_json::json;
use skiff_storage::local_volumes::{FINALIZER, LocalVolume, USED, should_reclaim, was_used};
use skiff_view::claims::{claim_of, is_for, volume_name};
use skiff_view::{Identity, Key, View};
use std::sync::Arc;

pub fn plan(context: &Context<'_>, key: &Key) -> Option<Plan> {
    let mut plan = Plan::default();
    let volume = &**context.view.persistent_volumes.get(key)?;
    let identity = context.view.identity_at(&volumes(), key)?;
    let current = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let has_delete_policy = volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let phase = match phase(context.view, key, volume) {
        // A failed reclaim stays Failed until an operator intervenes.
        Some("Released") if current == "Failed" => current,
        phase => phase.unwrap_or(current),
    };

    if phase != current {
        let mut object = value(volume);
        object["status"] = json!({"phase": phase, "lastPhaseTransitionTime": time(context.now)});
        plan.push(Action::Update { resource: volumes(), object, subresource: Some("status") });
    } else if identity.deleting {
        plan.actions.extend(remove_finalizer(context.view, volume, identity));
    } else if phase == "Released" && has_delete_policy {
        plan.actions.extend(reclaim(context, volume, identity));
    } else if phase == "Bound" && is_first_use(context.view, volume) {
        let patch = json!({"metadata": {"annotations": {USED: "true"}}});
        plan.push(Action::Change { object: identity.clone(), patch });
    }
    Some(plan)
}

/// Whether a pod has run on a `local-path` volume that is not yet marked as used. The mark outlives the node's disk.
pub fn is_first_use(view: &View, volume: &PersistentVolume) -> bool {
    if was_used(volume) || LocalVolume::of(volume).is_none() {
        return false;
    }

    let Some(claim) = claim_of(volume) else { return false };
    // A finished pod may have used an earlier claim of the same name.
    view.pods_with_claim(&claim).any(|(_, pod)| match &*pod.phase {
        "Running" => true,
        "Succeeded" => pod.created >= claim_created(view, &claim),
        _ => false,
    })
}

fn claim_created(view: &View, claim: &Key) -> Option<jiff::Timestamp> {
    Some(view.persistent_volume_claims.get(claim)?.metadata.creation_timestamp.as_ref()?.0)
}

/// Returns None during binding. The phase changes only once the PV and PVC reference each other.
fn phase(view: &View, key: &Key, volume: &PersistentVolume) -> Option<&'static str> {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some((reference, claim_key)) = reference.zip(claim_of(volume)) else { return Some("Available") };

    let has_claim_uid = !reference.uid.as_deref().unwrap_or_default().is_empty();
    let claim = view.persistent_volume_claims.get(&claim_key);
    let claim = claim.filter(|claim| is_for(reference, &claim_key, claim.metadata.uid.as_deref()));

    match claim {
        Some(_) if !has_claim_uid => Some("Available"),
        Some(claim) => (volume_name(claim) == Some(&*key.name)).then_some("Bound"),
        // The PV is reserved for a future PVC, or its PVC was deleted.
        None => Some(if has_claim_uid { "Released" } else { "Available" }),
    }
}

/// Applies the `Delete` reclaim policy to a released volume.
fn reclaim(context: &Context<'_>, volume: &PersistentVolume, identity: &Arc<Identity>) -> Vec<Action> {
    if LocalVolume::of(volume).is_some() {
        return vec![Action::Delete {
            resource: volumes(),
            key: Key::clone(&identity.key),
            uid: identity.uid.clone(),
            resource_version: Some(identity.resource_version.to_string()),
            propagation: None,
            grace_seconds: None,
        }];
    }
    if volume.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(PROVISIONED_BY)) {
        // Its provisioner deletes it.
        return Vec::new();
    }

    let message = "the reclaim policy is Delete, but a manually created volume has no provisioner to delete it: delete its data and the object manually";
    let mut object = value(volume);
    object["status"] = json!({
        "phase": "Failed",
        "reason": "VolumeFailedDelete",
        "message": message,
        "lastPhaseTransitionTime": time(context.now),
    });
    let event = note(identity, "PersistentVolume", true, "VolumeFailedDelete", message.into());
    vec![Action::Update { resource: volumes(), object, subresource: Some("status") }, Action::Event(event)]
}

/// Removes the finalizer if the data is to be retained, or if the node is gone.
fn remove_finalizer(view: &View, volume: &PersistentVolume, identity: &Arc<Identity>) -> Vec<Action> {
    let has_finalizer = identity.finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    let node = LocalVolume::of(volume).map(|local| Key::new("", local.node));
    let has_node = node.is_some_and(|node| view.nodes.get(&node).is_some());
    let is_bound = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    if !has_finalizer || is_bound || has_node && should_reclaim(volume) {
        return Vec::new();
    }
    let others: Vec<_> = identity.finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).collect();
    vec![Action::Change { object: identity.clone(), patch: json!({"metadata": {"finalizers": others}}) }]
}

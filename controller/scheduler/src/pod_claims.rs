//! The ResourceClaims that a pod needs, and node-independent problems with them.

use skiff_objects::devices::{PROTECTION, USERS_MAX, is_reserved, users};
use skiff_view::{DeviceClaim, Document, Key, Pod, View};

/// The deduplicated claims of a pending pod, and the reason, if any, that it is unschedulable until one of them
/// changes.
pub fn devices(pod: &Pod, view: &View) -> (Vec<Key>, Option<String>) {
    let entries = || pod.devices.iter().filter(|_| pod.node.is_none());
    let mut keys: Vec<_> =
        entries().filter_map(|entry| Some(Key::new(&pod.identity.key.namespace, entry.claim.as_ref()?))).collect();
    keys.sort();
    keys.dedup();
    (keys, entries().find_map(|entry| claim_problem(pod, entry, view)))
}

fn claim_problem(pod: &Pod, entry: &DeviceClaim, view: &View) -> Option<String> {
    let Some(name) = &entry.claim else {
        return Some(format!("the resourceclaim for {:?} is not created yet", entry.name));
    };
    let Some(claim) = view.resource_claims.get(&Key::new(&pod.identity.key.namespace, name)) else {
        return Some(format!("resourceclaim {name:?} not found"));
    };

    let Document { identity, json } = &**claim;
    let uid = &pod.identity.uid;
    let reasons = [
        (identity.deleting, "is being deleted"),
        (
            entry.template.is_some() && identity.owners.iter().all(|owner| owner.uid != *uid),
            "was not created for this pod",
        ),
        (users(json).len() >= USERS_MAX && !is_reserved(json, uid), "is reserved for the maximum number of pods"),
        (
            json["status"]["allocation"].is_null()
                && identity.finalizers.iter().all(|finalizer| finalizer != PROTECTION),
            "is not protected from deletion yet",
        ),
    ];
    reasons.iter().find(|(applies, _)| *applies).map(|(_, reason)| format!("resourceclaim {name:?} {reason}"))
}

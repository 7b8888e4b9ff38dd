//! Which claims of devices a pod needs, and what is wrong with them whatever the node.

use skiff_api::devices::{PROTECTION, USERS_MAX, is_reserved, users};
use skiff_view::{DeviceClaim, Document, Key, Pod, View};

/// The claims of a pod that waits, each once; and why it goes nowhere before one of them changes.
pub fn devices(pod: &Pod, view: &View) -> (Vec<Key>, Option<String>) {
    let entries = || pod.devices.iter().filter(|_| pod.node.is_none());
    let mut keys: Vec<_> =
        entries().filter_map(|one| Some(Key::new(&pod.identity.key.namespace, one.claim.as_ref()?))).collect();
    keys.sort();
    keys.dedup();
    (keys, entries().find_map(|entry| lack(pod, entry, view)))
}

fn lack(pod: &Pod, entry: &DeviceClaim, view: &View) -> Option<String> {
    let Some(name) = &entry.claim else {
        return Some(format!("the resourceclaim for {:?} is not created yet", entry.name));
    };
    let Some(claim) = view.resource_claims.get(&Key::new(&pod.identity.key.namespace, name)) else {
        return Some(format!("resourceclaim {name:?} not found"));
    };
    let (Document { identity, json }, uid) = (&**claim, &pod.identity.uid);
    let reasons = [
        (identity.deleting, "is being deleted"),
        (
            entry.template.is_some() && identity.owners.iter().all(|owner| owner.uid != *uid),
            "was not created for this pod",
        ),
        (users(json).len() >= USERS_MAX && !is_reserved(json, uid), "is in use by as many pods as can be"),
        (
            json["status"]["allocation"].is_null() && identity.finalizers.iter().all(|one| one != PROTECTION),
            "is not protected from deletion yet",
        ),
    ];
    reasons.iter().find(|(holds, _)| *holds).map(|(_, why)| format!("resourceclaim {name:?} {why}"))
}

//! Well-known keys, resources and events of PersistentVolumes and PVCs.

use crate::action::EventNote;
use skiff_view::{Identity, Key, Resource};

/// PV annotation that names the provisioner, which also deletes it.
pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

pub(super) fn claims() -> Resource {
    Resource::new("", "v1", "persistentvolumeclaims")
}

pub(super) fn volumes() -> Resource {
    Resource::new("", "v1", "persistentvolumes")
}

/// An event about a PVC or PV.
pub(super) fn note(
    object: &Identity,
    kind: &'static str,
    is_warning: bool,
    reason: &'static str,
    message: String,
) -> EventNote {
    let Identity { resource, key, uid, .. } = object;
    EventNote {
        resource: Resource::clone(resource),
        kind: kind.into(),
        key: Key::clone(key),
        uid: uid.clone(),
        warning: is_warning,
        reason,
        message,
    }
}

//! Resolves owner references. The owner is the object with the referenced kind, namespace, name and UID.

use skiff_view::{Identity, Key, Owner, Resource, View};

pub(super) const FOREGROUND: &str = "foregroundDeletion";

/// Whether an object is in foreground deletion.
pub(super) fn waits_for_dependents(object: &Identity) -> bool {
    object.deleting && object.finalizers.iter().any(|finalizer| finalizer == FOREGROUND)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    /// The owner exists and is not waiting for its dependents.
    Present,
    /// The owner is in foreground deletion.
    Waiting,
    /// No object has that name, or it has another UID.
    Absent,
    /// The object with that UID is in another namespace, so it counts as absent.
    OtherNamespace,
    /// The kind is not served, or a cluster-scoped object references a namespaced owner.
    Unknown,
}

/// The state of the owner that `reference` in `dependent` names.
pub fn owner_state(view: &View, dependent: &Identity, reference: &Owner) -> OwnerState {
    let Some(kind) = view.kinds().by_kind(&reference.api_version, &reference.kind) else { return OwnerState::Unknown };
    let Some(resource) = &kind.stored_as else { return OwnerState::Unknown };
    if kind.is_namespaced && dependent.key.namespace.is_empty() {
        return OwnerState::Unknown;
    }

    let namespace = if kind.is_namespaced { dependent.key.namespace.as_str() } else { "" };
    match view.identity_at(resource, &Key::new(namespace, &reference.name)) {
        // The stored object cannot be decoded, so it may be the owner.
        Some(owner) if owner.uid.is_empty() => OwnerState::Unknown,
        Some(owner) if owner.uid == reference.uid && waits_for_dependents(owner) => OwnerState::Waiting,
        Some(owner) if owner.uid == reference.uid => OwnerState::Present,
        _ => match view.identity(&reference.uid) {
            Some(other) if *other.resource == *resource && other.key.namespace != namespace => {
                OwnerState::OtherNamespace
            }
            _ => OwnerState::Absent,
        },
    }
}

/// The kind of the objects of a resource, for events about them.
pub fn kind_name(view: &View, resource: &Resource) -> String {
    view.kinds().stored(&resource.group, &resource.plural).map(|kind| kind.kind.clone()).unwrap_or_default()
}

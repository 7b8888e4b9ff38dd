//! The event for a rejected write that its controller does not report itself.

use skiff_api::status::Status;
use skiff_reconcile::{Action, EventNote};
use skiff_types::meta;
use skiff_view::{Key, View};

/// An event about the object that was written, or about the owner of one that could not be created.
pub fn event(view: &View, action: &Action, rejection: &Status) -> Option<EventNote> {
    let key_of = |object| Key::new(meta::namespace(object), meta::name(object));
    let (resource, key, reason) = match action {
        Action::Create { resource, object, .. } => (resource, key_of(object), "FailedCreate"),
        Action::Update { resource, object, .. } => (resource, key_of(object), "FailedUpdate"),
        Action::Patch { resource, key, .. } => (resource, key.clone(), "FailedUpdate"),
        Action::Change { object, .. } | Action::Conditions { object, .. } => {
            (&*object.resource, Key::clone(&object.key), "FailedUpdate")
        }
        Action::Delete { resource, key, .. } => (resource, key.clone(), "FailedDelete"),
        Action::Sign { .. } | Action::Finalize { .. } | Action::Event(_) | Action::UniqueEvent(_) => return None,
    };
    // A rejection can quote a Secret, and an event about an event would cause the next one.
    if matches!(resource.plural.as_str(), "secrets" | "events") {
        return None;
    }

    let note = EventNote {
        resource: resource.clone(),
        kind: view.kinds().stored(&resource.group, &resource.plural)?.kind.clone().into(),
        uid: view.identity_at(resource, &key).map(|identity| identity.uid.clone()).unwrap_or_default(),
        key,
        warning: true,
        reason,
        message: rejection.message.clone(),
    };

    let Action::Create { object, .. } = action else { return Some(note) };
    let Some(owner) = meta::controller_of(object) else { return Some(note) };
    let kind = view.kinds().of_object(owner)?;
    Some(EventNote {
        resource: kind.resource.clone(),
        kind: kind.kind.clone().into(),
        key: Key::new(&note.key.namespace, meta::str_at(owner, &["name"])),
        uid: meta::str_at(owner, &["uid"]).into(),
        ..note
    })
}

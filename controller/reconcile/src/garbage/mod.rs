//! Garbage collector: cascading deletion by owner reference. It is the only controller that deletes objects without a
//! request, so it acts only on certain knowledge. An owner of an unserved kind is unknown, not absent, and its
//! dependents stay.
//!
//! - A dependent with no remaining owner is deleted. If it has another owner, it only loses the dangling reference.
//! - An owner with the `foregroundDeletion` finalizer waits for its blocking dependents. They treat it as gone and are
//!   deleted, in the foreground if they have dependents, unless they have another owner.
//! - In a cycle of waiting owners, the object that owns a waiting object stops blocking its owners.
//! - An owner with the `orphan` finalizer is deleted alone, and its dependents lose the reference.
//!
//! Every write has a resourceVersion precondition, so a concurrently added owner or finalizer is never lost.
//!
//! Source of the rules: Kubernetes documentation, "Garbage Collection", "Owners and Dependents" and "Use Cascading
//! Deletion in a Cluster". Keys are UIDs (in `name`, with an empty namespace), because owners can be of any kind.

mod owners;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, EventNote, Plan};
use crate::clock::after;
use crate::{Controller, Reads};
use jiff::SignedDuration;
use owners::{FOREGROUND, waits_for_dependents};
use owners::{OwnerState, owner_state};
use skiff_json::{Value, json};
use skiff_types::bug;
use skiff_view::{Change, Identity, Key, Owner, Resource, View};
use std::collections::BTreeSet;

pub(crate) struct GarbageCollector;

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "garbage"
    }

    fn reads(&self) -> Reads {
        Reads::Everything
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let mut keys = Vec::new();
        if let Some(after) = &change.after {
            if !after.owners.is_empty() || after.deleting {
                keys.push(uid_key(&after.uid));
            }
            let was_waiting =
                change.before.as_ref().is_some_and(|before| before.uid == after.uid && waits_for_dependents(before));
            if waits_for_dependents(after) && !was_waiting {
                keys.extend(view.dependents(&after.uid).map(|dependent| uid_key(&dependent.uid)));
            }
        }

        if let Some(before) = &change.before {
            let is_replaced = change.after.as_ref().is_none_or(|after| after.uid != before.uid);
            if is_replaced && !bug!("dependents_forgotten") {
                keys.extend(view.dependents(&before.uid).map(|dependent| uid_key(&dependent.uid)));
            }
            // Enqueue owners that may be waiting for this dependent: it was deleted, or no longer references or blocks
            // them.
            let current_owners = change.after.iter().filter(|_| !is_replaced).flat_map(|after| after.owners.iter());
            let is_unchanged = |owner: &Owner| {
                current_owners
                    .clone()
                    .any(|current| current.uid == owner.uid && current.blocks_deletion >= owner.blocks_deletion)
            };
            keys.extend(before.owners.iter().filter(|owner| !is_unchanged(owner)).map(|owner| uid_key(&owner.uid)));
        }
        keys
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.identities()
            .filter(|identity| !identity.owners.is_empty() || identity.deleting)
            .map(|identity| uid_key(&identity.uid))
            .collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(object) = context.view.identity(&key.name) else { return plan };
        if object.deleting {
            let is_blocked = || context.view.dependents(&object.uid).any(|dependent| blocks(dependent, object));
            if object.finalizers.iter().any(|finalizer| finalizer == ORPHAN) {
                orphan(context.view, object, &mut plan);
            } else if waits_for_dependents(object) && (bug!("foreground_does_not_wait") || !is_blocked()) {
                plan.push(without_finalizer(object, FOREGROUND));
            } else if waits_for_dependents(object) && is_in_deletion_cycle(context.view, object) {
                plan.push(unblock(object));
            }
            return plan;
        }

        collect(context, object, &mut plan);
        plan
    }
}

const ORPHAN: &str = "orphan";
/// Requeue delay for an owner of an unserved kind, which may be served later.
const UNKNOWN_OWNER_RETRY: SignedDuration = SignedDuration::from_secs(30);

fn uid_key(uid: &str) -> Key {
    Key::new("", uid)
}

/// Decides from its owners' states what to do with an object that is not being deleted.
fn collect(context: &Context<'_>, object: &Identity, plan: &mut Plan) {
    if object.owners.is_empty() {
        return;
    }

    let states: Vec<_> = object.owners.iter().map(|owner| (owner, owner_state(context.view, object, owner))).collect();
    let owners_in =
        |expected: OwnerState| states.iter().filter(move |(_, state)| *state == expected).map(|(owner, _)| *owner);
    if owners_in(OwnerState::Unknown).next().is_some() {
        plan.requeue_at(after(context.now, UNKNOWN_OWNER_RETRY));
        return;
    }
    if owners_in(OwnerState::OtherNamespace).next().is_some() {
        plan.push(Action::Event(wrong_namespace(context.view, object)));
    }

    let present: Vec<_> = owners_in(OwnerState::Present).map(reference).collect();
    let has_waiting_owner = owners_in(OwnerState::Waiting).next().is_some();
    if !present.is_empty() && !bug!("other_owners_forgotten") {
        if present.len() < object.owners.len() {
            plan.push(set_owners(object, present));
        }
        return;
    }

    let mut dependents = context.view.dependents(&object.uid).peekable();
    let propagation = if has_waiting_owner && dependents.peek().is_some() {
        // One of its dependents is also waiting, possibly for this object. Stop blocking, to break the cycle.
        if dependents.any(|dependent| waits_for_dependents(dependent))
            && object.owners.iter().any(|owner| owner.blocks_deletion)
        {
            plan.push(unblock(object));
            return;
        }
        "Foreground"
    } else if object.finalizers.iter().any(|finalizer| finalizer == ORPHAN) {
        "Orphan"
    } else if object.finalizers.iter().any(|finalizer| finalizer == FOREGROUND) {
        "Foreground"
    } else {
        "Background"
    };

    plan.push(delete(object, propagation));
}

/// Whether `dependent` blocks the deletion of `owner`.
fn blocks(dependent: &Identity, owner: &Identity) -> bool {
    dependent.owners.iter().any(|reference| reference.uid == owner.uid && reference.blocks_deletion)
}

/// Whether an object in foreground deletion transitively waits for itself.
fn is_in_deletion_cycle(view: &View, object: &Identity) -> bool {
    let mut seen = BTreeSet::new();
    let mut stack = vec![object];

    while let Some(owner) = stack.pop() {
        for dependent in
            view.dependents(&owner.uid).filter(|dependent| blocks(dependent, owner) && waits_for_dependents(dependent))
        {
            if dependent.uid == object.uid {
                return true;
            }
            let is_new = seen.insert(&dependent.uid);
            if is_new {
                stack.push(dependent);
            }
        }
    }

    false
}

fn reference(owner: &Owner) -> Value {
    let mut reference =
        json!({"apiVersion": owner.api_version, "kind": owner.kind, "name": owner.name, "uid": owner.uid});
    if owner.controller {
        reference["controller"] = true.into();
    }
    if owner.blocks_deletion {
        reference["blockOwnerDeletion"] = true.into();
    }
    reference
}

/// A metadata merge patch with UID and resourceVersion preconditions.
fn patch(object: &Identity, field: &str, new: Value) -> Action {
    let patch = json!({"metadata": {"uid": object.uid, "resourceVersion": object.resource_version, field: new}});
    Action::Patch {
        resource: Resource::clone(&object.resource),
        key: Key::clone(&object.key),
        subresource: None,
        patch,
    }
}

fn set_owners(object: &Identity, owners: Vec<Value>) -> Action {
    let owners = if owners.is_empty() { Value::Null } else { owners.into() };
    patch(object, "ownerReferences", owners)
}

/// Clears `blockOwnerDeletion` on all of the object's owner references.
fn unblock(object: &Identity) -> Action {
    let references = object.owners.iter().map(|owner| reference(&Owner { blocks_deletion: false, ..owner.clone() }));
    set_owners(object, references.collect())
}

fn without_finalizer(object: &Identity, finalizer: &str) -> Action {
    let remaining: Vec<_> = object.finalizers.iter().filter(|name| *name != finalizer).collect();
    patch(object, "finalizers", json!(remaining))
}

fn delete(object: &Identity, propagation: &'static str) -> Action {
    Action::Delete {
        resource: Resource::clone(&object.resource),
        key: Key::clone(&object.key),
        uid: object.uid.clone(),
        resource_version: Some(object.resource_version.clone()),
        propagation: Some(propagation),
        grace_seconds: None,
    }
}

fn orphan(view: &View, owner: &Identity, plan: &mut Plan) {
    for dependent in view.dependents(&owner.uid).filter(|_| !bug!("orphans_keep_their_owner")) {
        let remaining = dependent.owners.iter().filter(|other| other.uid != owner.uid).map(reference).collect();
        plan.push(set_owners(dependent, remaining));
    }
    if plan.actions.is_empty() {
        plan.push(without_finalizer(owner, ORPHAN));
    }
}

/// An owner must be in its dependent's namespace or be cluster-scoped.
fn wrong_namespace(view: &View, object: &Identity) -> EventNote {
    EventNote {
        resource: Resource::clone(&object.resource),
        kind: owners::kind_name(view, &object.resource).into(),
        key: Key::clone(&object.key),
        uid: object.uid.clone(),
        warning: true,
        reason: "OwnerRefInvalidNamespace",
        message: format!(
            "an owner of {} is in another namespace, so it is treated as absent. Owners must be in namespace {:?} or be cluster-scoped",
            object.key, object.key.namespace
        ),
    }
}

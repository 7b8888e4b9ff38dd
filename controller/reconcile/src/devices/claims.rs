//! ResourceClaim lifecycle: adds the finalizer once a pod needs the claim, and deallocates it when its last pod is
//! gone. Every write has a resourceVersion precondition, because the scheduler may be reserving the claim concurrently.

use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use skiff_json::{Value, json};
use skiff_objects::devices::{PROTECTION, USERS_MAX, is_reserved, matches_node, user, users};
use skiff_types::meta;
use skiff_view::{Change, Document, Key, Labels, Pod, Resource, View};

pub(crate) struct Claims;

impl Controller for Claims {
    fn name(&self) -> &'static str {
        "resourceclaims"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "pods"), ("resource.k8s.io", "resourceclaims")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let namespace = &change.key.namespace;
        if change.resource.plural != "pods" {
            return vec![change.key.clone()];
        }
        if view.resource_claims.is_empty() {
            return Vec::new();
        }

        if let Some(deleted_pod) = change.before.as_ref().filter(|_| change.gone) {
            // A deleted pod no longer lists the claims that it held or waited for.
            let may_be_affected = |claim: &Document| {
                is_reserved(&claim.json, &deleted_pod.uid) || users(&claim.json).is_empty() && is_protected(claim)
            };
            return view
                .resource_claims
                .namespace(namespace)
                .filter(|(_, claim)| may_be_affected(claim))
                .map(|(key, _)| key.clone())
                .collect();
        }

        let entries = view.pods.get(&change.key).into_iter().flat_map(|pod| &pod.devices);
        entries.filter_map(|entry| Some(Key::new(namespace, entry.claim.as_ref()?))).collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.resource_claims.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let action = context.view.resource_claims.get(key).and_then(|claim| match claim.json["status"]["allocation"] {
            Value::Null => sync_unallocated(context.view, claim),
            _ => sync_allocated(context.view, claim),
        });
        Plan { actions: action.into_iter().collect(), again_at: None }
    }
}

fn is_protected(claim: &Document) -> bool {
    claim.identity.finalizers.iter().any(|finalizer| finalizer == PROTECTION)
}

/// Whether the pod is running or may still start.
fn may_run(pod: &Pod) -> bool {
    !pod.is_finished() && (pod.node.is_some() || !pod.is_deleting())
}

fn pod_of<'a>(view: &'a View, uid: &str) -> Option<&'a Pod> {
    view.pods.get(&view.identity(uid)?.key).filter(|pod| pod.identity.uid == uid).map(|pod| &**pod)
}

fn sync_allocated(view: &View, claim: &Document) -> Option<Action> {
    let object = &claim.json;
    let key = &*claim.identity.key;
    let is_still_user =
        |user: &&Value| user["resource"] != "pods" || pod_of(view, meta::str_at(user, &["uid"])).is_some_and(may_run);
    let mut reserved_for: Vec<_> = users(object).iter().filter(is_still_user).cloned().collect();

    // Pods with a preset `nodeName` bypass the scheduler.
    let needs_reservation = |pod: &Pod| {
        let Some(name) = pod.node.as_deref().filter(|_| may_run(pod) && !is_reserved(object, &pod.identity.uid)) else {
            return false;
        };
        let labels = view.nodes.get(&Key::new("", name)).and_then(|node| node.metadata.labels.as_ref());
        !claim.identity.deleting
            && matches_node(&object["status"]["allocation"], name, labels.unwrap_or(&Labels::new()))
    };
    let new_users = view.pods_with_devices(key).filter(|(_, pod)| needs_reservation(pod));
    reserved_for.extend(new_users.map(|(key, pod)| user(&key.name, &pod.identity.uid)));
    reserved_for.truncate(USERS_MAX);

    // A manually allocated claim has no finalizer and stays allocated.
    let status = match reserved_for.is_empty() && is_protected(claim) {
        true => json!({"allocation": null, "devices": null, "reservedFor": null}),
        false if reserved_for == users(object) => return None,
        false => json!({"reservedFor": reserved_for}),
    };

    let patch = json!({"metadata": {"resourceVersion": claim.identity.resource_version}, "status": status});
    Some(Action::Patch {
        resource: Resource::clone(&claim.identity.resource),
        key: key.clone(),
        subresource: Some("status"),
        patch,
    })
}

fn sync_unallocated(view: &View, claim: &Document) -> Option<Action> {
    let identity = &claim.identity;
    let owner = identity.controller().and_then(|owner| pod_of(view, &owner.uid));
    let is_needed = !identity.deleting
        && (owner.is_some_and(may_run) || view.pods_with_devices(&identity.key).any(|(_, pod)| may_run(pod)));

    if is_needed != is_protected(claim) {
        let others = identity.finalizers.iter().map(String::as_str).filter(|finalizer| *finalizer != PROTECTION);
        let finalizers: Vec<_> = others.chain(is_needed.then_some(PROTECTION)).collect();
        return Some(Action::Change {
            object: identity.clone(),
            patch: json!({"metadata": {"finalizers": finalizers}}),
        });
    }

    // A terminated pod may remain for a long time.
    (owner.is_some() && !is_needed && !identity.deleting).then(|| Action::Delete {
        resource: Resource::clone(&identity.resource),
        key: Key::clone(&identity.key),
        uid: identity.uid.clone(),
        resource_version: Some(identity.resource_version.clone()),
        propagation: None,
        grace_seconds: None,
    })
}

//! Admission step that lets only the declared writers change Skiff's annotations and labels ([`skiff_objects::keys`]).
//!
//! Another client's change is undone rather than rejected, because tools copy objects and send them back whole.

use super::{Admission, pod_security};
use crate::components::auth::authorize;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::{MASTERS, UserInfo};
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::keys::{Change, Writer, forbidden_changes};
use skiff_types::{bug, meta};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Requester {
    Client,
    Node,
    Controller,
}

impl Requester {
    /// A controller's name is not enough, since an editor of `kube-system` can get the token of any account there.
    fn of(user: &UserInfo, is_in_process: bool) -> Requester {
        match user.node() {
            Some(_) => Requester::Node,
            None if is_in_process && user.name.starts_with("system:") => Requester::Controller,
            None => Requester::Client,
        }
    }

    /// The roles that need no lookup.
    fn roles(self, kind: &str, is_create: bool) -> &'static [Writer] {
        match (self, kind, is_create) {
            (Requester::Client, ..) => &[Writer::Users],
            (Requester::Node, "Pod", true) => &[Writer::Node, Writer::Users],
            (Requester::Node, ..) => &[Writer::Node],
            // All of its metadata comes from a user's template.
            (Requester::Controller, "PersistentVolumeClaim", true) => &[Writer::Users],
            (Requester::Controller, ..) => &[Writer::Controllers, Writer::Users],
        }
    }
}

/// `kind` is that of `object`, which for a binding is not the kind of the request.
pub async fn enforce(admission: &mut Admission<'_>, kind: &Kind, object: &mut Value) -> Result<(), Status> {
    // Another project's CRD may have the name of one of Kubernetes' kinds.
    if !kind.is_builtin() && !kind.group.ends_with(".k8s.io") {
        return Ok(());
    }

    if bug!("subresources_write_any_key") && !admission.call.info.subresource.is_empty() {
        return Ok(());
    }

    let requester = Requester::of(&admission.call.user, admission.call.is_in_process());
    let old = admission.old.unwrap_or(&Value::Null);
    let mut changes = forbidden_changes(&kind.kind, requester.roles(&kind.kind, old.is_null()), object, old);
    if !changes.is_empty() && (requester == Requester::Client || admission.call.user.is_in(MASTERS)) {
        let roles = further_roles(admission).await?;
        changes.retain(|change| !change.declaration.allows(&roles));
    }

    for change in changes {
        let subject = format!("{} {}", change.declaration.place.name(), change.key);
        if let Some(node) = admission.call.user.node()
            && kind.is("", "Node")
        {
            let reason = format!("node {node:?} is not allowed to modify the {subject}");
            return Err(admission.forbidden(meta::name(object), &reason));
        }

        change.undo(object, old);
        disown(object, &[], &change);
        if is_deliberate(&change, &admission.call.info.verb) {
            admission.call.warn(format!("the change of {subject} is ignored: {}", explain(&change)));
        }
    }

    // A ReplicaSet must get exactly its Deployment's template, even one that an earlier release has stored.
    if requester == Requester::Client && admission.call.info.subresource.is_empty() {
        clean_template(admission, kind, object);
    }
    Ok(())
}

async fn further_roles(admission: &Admission<'_>) -> Result<Vec<Writer>, Status> {
    let call = &admission.call;
    let everywhere = Attributes { namespace: String::new(), ..Attributes::from(&call.info) };
    let is_administrator = !call.kind.namespaced
        || matches!(authorize::decide(&admission.chain.authorizer, &call.user, &everywhere).await?, Decision::Allow(_));

    let mut roles = Vec::new();
    if is_administrator {
        roles.push(Writer::Administrators);
    }
    if is_administrator && admission.old.is_none() {
        roles.push(Writer::Restores);
    }
    if call.kind.namespaced && pod_security::allows_host_network(admission).await? {
        roles.push(Writer::HostUsers);
    }
    Ok(roles)
}

/// A key that is already in the template stays, because its removal would restart the pods. They do not inherit it.
fn clean_template(admission: &mut Admission<'_>, kind: &Kind, object: &mut Value) {
    let Some(path) = kind.rules.pod_template() else { return };
    let old = admission.old.and_then(|old| meta::at(old, path)).unwrap_or(&Value::Null);
    let changes = forbidden_changes("Pod", &[Writer::Users], meta::at(object, path).unwrap_or(&Value::Null), old);

    for change in changes.iter().filter(|change| !change.is_removal) {
        if let Some(template) = object.pointer_mut(&format!("/{}", path.join("/"))) {
            change.undo(template, old);
        }
        disown(object, path, change);

        let place = change.declaration.place.name();
        admission
            .call
            .warn(format!("{place} {} is ignored in a pod template: only Skiff sets it on a pod", change.key));
    }
}

/// The client must not own a field that it did not set, or the next server-side apply would conflict with it.
fn disown(object: &mut Value, template: &[&str], change: &Change) {
    if change.declaration.state.is_some() {
        return;
    }

    let path = [template, &["metadata", change.declaration.place.field()]].concat();
    let pointer = format!("/fieldsV1/f:{}", path.join("/f:"));
    for entry in object.pointer_mut("/metadata/managedFields").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(fields) = entry.pointer_mut(&pointer).and_then(Value::as_object_mut) {
            fields.shift_remove(&format!("f:{}", change.key));
        }
    }
}

/// A replacement from a manifest lacks Skiff's keys, and `kubectl rollout undo` sends an old copy of the state.
fn is_deliberate(change: &Change, verb: &str) -> bool {
    change.declaration.state.is_none() && (!change.is_removal || verb == "patch")
}

fn explain(change: &Change) -> String {
    let writers = change.declaration.writers.iter().map(|writer| match writer {
        Writer::HostUsers => "users in a namespace whose Pod Security level allows hostNetwork",
        Writer::Node => "the node",
        Writer::Controllers => "Skiff's controllers",
        Writer::Users | Writer::Administrators | Writer::Restores => writer.name(),
    });
    format!("only {} may write it", Vec::from_iter(writers.rev()).join(" and "))
}

//! Confines the credentials of `skiff compose access`, whatever the namespace's Pod Security level is by now.
//!
//! RBAC cannot express this: the right to create pods includes every ServiceAccount of the namespace, and the right to
//! exec includes every pod. Templates are checked too, because controllers create their pods.

use super::classes::{list_all, list_in};
use super::networking::external_ips;
use super::request::Admission;
use crate::components::call::Call;
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Consistency;
use jiff::{SignedDuration, Timestamp};
use skiff_api::Kind;
use skiff_api::admission::deployer::{self, ALLOWED_EXTERNAL_IPS, GROUP, ROLE, excess_of_pod, excess_of_secret};
use skiff_api::admission::deployer_fields::{self, first_denied};
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::net::IpAddr;

const PASSING_POD_AGE_MAX: SignedDuration = SignedDuration::from_hours(1);

pub async fn check_write(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    if object.is_null() || !admission.call.user.is_in(GROUP) {
        return Ok(());
    }

    let kind = &admission.call.kind;
    let template = kind.rules.pod_template().and_then(|path| meta::at(object, path));
    let pod = if kind.is("", "Pod") { Some(object) } else { template };
    let excess = match pod {
        Some(pod) => match excess_of_pod(pod) {
            None => excess_priority(admission, pod).await?,
            excess => excess,
        },
        None if kind.is("", "Secret") => excess_of_secret(object),
        None if kind.is("", "Service") => foreign_external_ip(admission, object).await?,
        None => None,
    };

    // The list knows no kinds that an administrator has added to the role.
    let schema = kind.schema().filter(|schema| deployer_fields::is_listed(schema));
    let denied_field = || Some(format!("sets {}", first_denied(schema?, object)?));
    deny(&kind.group, &kind.plural, meta::name(object), excess.or_else(denied_field))
}

async fn excess_priority(admission: &Admission<'_>, pod: &Value) -> Result<Option<String>, Status> {
    let classes = list_all(&admission.chain.context, "scheduling.k8s.io", "priorityclasses").await?;
    Ok(deployer::excess_priority(pod, &Vec::from_iter(&classes)))
}

/// An address that the Service already has may stay.
async fn foreign_external_ip(admission: &Admission<'_>, service: &Value) -> Result<Option<String>, Status> {
    let old = admission.old.map(external_ips).unwrap_or_default();
    excess_external_ip(&admission.chain.context, admission.call.key_namespace(), &external_ips(service) - &old).await
}

async fn excess_external_ip(
    context: &Context,
    namespace: &str,
    added: BTreeSet<IpAddr>,
) -> Result<Option<String>, Status> {
    if added.is_empty() {
        return Ok(None);
    }

    let key = keys::object_of("", "namespaces", "", namespace);
    let namespace = context.read_key(&key, Consistency::Linearizable).await?.map(|stored| stored.decode());
    let allowed = namespace.as_ref().and_then(|namespace| meta::annotation(namespace, ALLOWED_EXTERNAL_IPS));

    let nodes = list_all(context, "", "nodes").await?;
    let addresses = nodes.iter().flat_map(|node| meta::list_at(node, &["status", "addresses"]));
    let of_nodes: Vec<IpAddr> = addresses.filter_map(|entry| meta::str_at(entry, &["address"]).parse().ok()).collect();

    Ok(added.into_iter().find_map(|ip| deployer::excess_external_ip(ip, &of_nodes, allowed.unwrap_or_default())))
}

/// A stored object that its namespace's credentials could not create.
#[derive(Clone, Debug, PartialEq)]
pub struct Excess {
    pub namespace: String,
    /// Such as `deployments/web`.
    pub object: String,
    /// It completes "it".
    pub reason: String,
}

/// Finds the objects that reach beyond a namespace with credentials by their priority, their addresses or their fields.
/// COMPAT(0.5): those releases admitted them, and they keep running.
pub async fn stored_excesses(context: &Context) -> Result<Vec<Excess>, Status> {
    if list_in(context, "", "serviceaccounts", deployer::NAMESPACE).await?.is_empty() {
        return Ok(Vec::new());
    }

    let bindings = list_all(context, "rbac.authorization.k8s.io", "rolebindings").await?;
    let namespaces = bindings.iter().filter(|binding| binding["roleRef"]["name"] == ROLE).map(meta::namespace);
    let classes = list_all(context, "scheduling.k8s.io", "priorityclasses").await?;
    let classes = Vec::from_iter(&classes);

    let kinds = context.kinds();
    let mut found = Vec::new();
    for namespace in BTreeSet::from_iter(namespaces) {
        for kind in kinds.served().iter().filter(|kind| is_checked_when_stored(kind)) {
            let objects = list_in(context, &kind.group, &kind.plural, namespace).await?;

            for object in objects.iter().filter(|object| !has_controller(object) && !is_passing_pod(object)) {
                let pod = kind.rules.pod_template().and_then(|path| meta::at(object, path)).unwrap_or(object);
                let reason = excess_external_ip(context, namespace, external_ips(object)).await?;
                let reason = reason.or_else(|| deployer::excess_priority(pod, &classes));
                let reason = reason.or_else(|| Some(format!("sets {}", first_denied(kind.schema()?, object)?)));

                let object = format!("{}/{}", kind.plural, meta::name(object));
                found.extend(reason.map(|reason| Excess { namespace: namespace.into(), object, reason }));
            }
        }
    }
    Ok(found)
}

fn is_checked_when_stored(kind: &Kind) -> bool {
    let runs_pods = kind.is("", "Pod") || kind.rules.pod_template().is_some();
    (runs_pods || kind.is("", "Service")) && kind.schema().is_some_and(deployer_fields::is_listed)
}

/// An administrator's commands, such as a restore, run short pods with more rights.
fn is_passing_pod(object: &Value) -> bool {
    let created = meta::str_at(object, &["metadata", "creationTimestamp"]).parse::<Timestamp>();
    let is_young = created.is_ok_and(|created| Timestamp::now().duration_since(created) < PASSING_POD_AGE_MAX);
    let has_finished = matches!(meta::str_at(object, &["status", "phase"]), "Succeeded" | "Failed");
    object["kind"] == "Pod" && (is_young || has_finished)
}

/// Its owner is reported in its place.
fn has_controller(object: &Value) -> bool {
    let owners = meta::list_at(object, &["metadata", "ownerReferences"]);
    let is_workload = |owner: &Value| matches!(meta::str_at(owner, &["apiVersion"]), "apps/v1" | "batch/v1");
    object["kind"] != "Service" && owners.iter().any(|owner| owner["controller"] == true && is_workload(owner))
}

/// Checks exec, attach and port-forward.
pub async fn check_stream(admission: &Admission<'_>) -> Result<(), Status> {
    let call = &*admission.call;
    if !call.kind.is("", "Pod") {
        return Ok(());
    }
    check_entry(&admission.chain.context, call, call.namespace(), call.name()).await
}

/// Checks a connection from inside a pod. A Service's proxy makes one too, to the pod that it has chosen.
pub async fn check_entry(context: &Context, call: &Call, namespace: &str, name: &str) -> Result<(), Status> {
    if !call.user.is_in(GROUP) {
        return Ok(());
    }

    let key = keys::object_of("", "pods", namespace, name);
    let stored = context.read_key(&key, Consistency::Linearizable).await?;
    let pod = stored.ok_or_else(|| Status::not_found("", "pods", name))?.decode();
    deny("", "pods", name, excess_of_pod(&pod))
}

fn deny(group: &str, plural: &str, name: &str, excess: Option<String>) -> Result<(), Status> {
    let Some(excess) = excess else { return Ok(()) };

    let reason =
        format!("it {excess}, which a project's credential does not allow; remove that, or ask an administrator");
    Err(Status::forbidden(group, plural, name, &reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::admission::deployer::ROLE;

    #[test]
    fn every_field_that_the_role_can_write_is_classified() {
        let roles: Value = skiff_json::from_str(include_str!("../../../data/bootstrap-rbac.json")).unwrap();
        let role = roles.as_object().unwrap().values().map(|section| &section[ROLE]).find(|role| !role.is_null());
        let has = |rule: &Value, list: &str, name: &str| meta::list_at(rule, &[list]).iter().any(|item| item == name);

        let mut checked = 0;
        for kind in skiff_api::kinds::builtin().served() {
            let is_writable = |rule: &Value| {
                has(rule, "apiGroups", &kind.group)
                    && has(rule, "resources", &kind.plural)
                    && ["create", "update", "patch"].iter().any(|verb| has(rule, "verbs", verb))
            };
            if meta::list_at(role.unwrap(), &["rules"]).iter().any(is_writable) {
                let missing = deployer_fields::unclassified(kind.schema().unwrap());
                assert!(missing.is_empty(), "classify these in proto/api/schema/deployer.txt: {missing:?}");
                checked += 1;
            }
        }
        assert!(checked >= 12, "{checked}");
    }
}

//! NodeRestriction admission: a node may only modify its own Node, its own Lease and the status of its own pods.
//!
//! Source of the rules: Kubernetes documentation, "NodeRestriction", and upstream's responses.

use super::{Admission, Operation};
use crate::components::auth::pod_graph::used_by;
use crate::components::auth::user::{NODE_USER_PREFIX, NODES, UserInfo};
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::node_labels::is_restricted;
use skiff_types::meta;
use std::collections::BTreeSet;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// Taints a new node, even one created as ready, so that nothing is scheduled before the node controller has processed
/// its conditions.
pub fn taint_until_ready(node: &mut Value) {
    let mut taints = meta::list_at(node, &["spec", "taints"]).to_vec();
    let has_taint = taints.iter().any(|taint| taint["key"] == NOT_READY && taint["effect"] == "NoSchedule");
    if has_taint || !node.is_object() {
        return;
    }
    taints.push(json!({"key": NOT_READY, "effect": "NoSchedule"}));
    if !node["spec"].is_object() {
        node["spec"] = json!({});
    }
    node["spec"]["taints"] = Value::Array(taints);
}

/// The restricted labels that differ, in order.
fn changed_labels(old: &Value, new: &Value) -> Vec<String> {
    let labels = |object: &Value| meta::labels(object).cloned().unwrap_or_default();
    let old = labels(old);
    let new = labels(new);
    let changed: BTreeSet<&String> =
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).collect();
    changed.into_iter().filter(|label| is_restricted(label)).cloned().collect()
}

/// Rejects writes that a node may not perform. `object` is null for deletions.
pub async fn restrict(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let Some(node) = admission.call.user.node() else { return Ok(()) };
    let call = &admission.call;
    let old = admission.old.unwrap_or(&Value::Null);
    let name = match call.name() {
        "" => meta::name(if object.is_null() { old } else { object }),
        name => name,
    };

    let subresource = call.info.subresource.as_str();
    let reason = match (call.kind.group.as_str(), call.kind.kind.as_str()) {
        ("", "Node") => node_write(node, admission.operation, name, object, old),
        ("", "Pod") => match (subresource, admission.operation) {
            ("", Operation::Create) => {
                let key = keys::object_of("", "nodes", "", node);
                let stored = admission.chain.context.read_key(&key, Consistency::Linearizable).await?;
                let own_node = stored.map(|stored| stored.decode());
                mirror_pod(node, object, own_node.as_ref().map(meta::uid))
            }
            (_, Operation::Delete) => on_node(node, old, "delete pods"),
            ("status", Operation::Update) => pod_status(node, object, old),
            _ => Some(format!("the only pods that node {node:?} may create or delete are its mirror pods")),
        },
        ("coordination.k8s.io", "Lease") => lease(node, call.namespace(), name),
        ("storage.k8s.io", "CSINode") if name != node => {
            Some("a node has access only to the CSINode of its own name".to_string())
        }
        ("", "PersistentVolumeClaim") => claim_status(node, subresource, object, old),
        ("certificates.k8s.io", "CertificateSigningRequest") => certificate(node, object),
        _ => None,
    };

    match reason {
        None => Ok(()),
        Some(reason) => Err(Status::forbidden(&call.kind.group, &call.kind.plural, name, &reason)),
    }
}

fn on_node(node: &str, pod: &Value, action: &str) -> Option<String> {
    let is_on_node = meta::str_at(pod, &["spec", "nodeName"]) == node;
    (!is_on_node).then(|| format!("node {node:?} may {action} only if they are assigned to it"))
}

fn node_write(node: &str, operation: Operation, name: &str, new: &Value, old: &Value) -> Option<String> {
    if name != node {
        return Some(format!("node {node:?} may change only itself, not node {name:?}"));
    }

    let labels = changed_labels(old, new).join(", ");
    let differs = |path: &[&str]| {
        meta::at(new, path).filter(|value| !value.is_null()) != meta::at(old, path).filter(|value| !value.is_null())
    };
    match operation {
        Operation::Delete => Some(format!("node {node:?} is not allowed to delete itself")),
        _ if differs(&["spec", "configSource"]) => Some(format!("node {node:?} is not allowed to set configSource")),
        Operation::Create if !labels.is_empty() => {
            Some(format!("these labels are not for node {node:?} to set: {labels}"))
        }
        // Before the leader assigns a CIDR, a node could otherwise claim another node's and receive its traffic.
        _ if differs(&["spec", "podCIDR"]) || differs(&["spec", "podCIDRs"]) => {
            Some(format!("node {node:?} is not allowed to set podCIDR"))
        }
        Operation::Create => None,
        _ if differs(&["spec", "taints"]) => Some(format!("node {node:?} may not change its own taints")),
        _ if !labels.is_empty() => Some(format!("a node may not change these labels: {labels}")),
        _ if meta::owner_references(new) != meta::owner_references(old) => {
            Some(format!("node {node:?} may not change its own owner references"))
        }
        Operation::Update | Operation::Connect => None,
    }
}

/// A node may only create mirror pods, and they must not reference other API objects.
fn mirror_pod(node: &str, pod: &Value, own_uid: Option<&str>) -> Option<String> {
    if meta::annotation(pod, "kubernetes.io/config.mirror").is_none() {
        return Some(format!(
            "node {node:?} may create only mirror pods, which have the annotation \"kubernetes.io/config.mirror\""
        ));
    }
    if let Some(reason) = on_node(node, pod, "create pods") {
        return Some(reason);
    }

    let owner_error = |qualifier: &str| {
        Some(format!("a pod that node {node:?} creates needs {qualifier} owner reference, which names that node"))
    };
    let owner = match meta::owner_references(pod) {
        [] => return owner_error("an"),
        [owner] => owner,
        _ => return owner_error("a single"),
    };
    let owner_has = |key: &str, value: &str| meta::str_at(owner, &[key]) == value;
    if !owner_has("apiVersion", "v1") || !owner_has("kind", "Node") || !owner_has("name", node) {
        return owner_error("an");
    }
    if owner["controller"] != true {
        return owner_error("a controller");
    }
    if owner["blockOwnerDeletion"] == true {
        return Some(format!("the owner reference of a pod from node {node:?} may not have blockOwnerDeletion"));
    }
    let Some(own_uid) = own_uid else { return Some(format!("node {node:?} does not exist, so it cannot own pods")) };
    if !owner_has("uid", own_uid) {
        let actual_uid = meta::str_at(owner, &["uid"]);
        return Some(format!("node {node} UID mismatch: expected {own_uid} got {actual_uid}"));
    }

    // Remove the mirror annotation, which would hide the pod's references.
    let mut unannotated = pod.clone();
    meta::unset(&mut unannotated, "annotations");
    let mut resources: Vec<&str> = used_by("", &unannotated).into_iter().map(|(resource, ..)| resource).collect();
    let volumes = meta::list_at(pod, &["spec", "volumes"]);
    if !meta::list_at(pod, &["spec", "resourceClaims"]).is_empty() {
        resources.push("resourceclaims");
    }
    let sources = || volumes.iter().flat_map(|volume| meta::list_at(volume, &["projected", "sources"]));
    if sources().any(|source| source.get("serviceAccountToken").is_some_and(|token| !token.is_null())) {
        resources.push("serviceaccounts");
    }
    if sources().any(|source| source.get("clusterTrustBundle").is_some_and(|bundle| !bundle.is_null())) {
        resources.push("clustertrustbundles");
    }

    let order =
        ["serviceaccounts", "secrets", "configmaps", "clustertrustbundles", "persistentvolumeclaims", "resourceclaims"];
    let first = order.iter().find(|resource| resources.contains(resource))?;
    let referenced = if *first == "serviceaccounts" { "a service account" } else { first };
    Some(format!("a pod that node {node:?} creates may not use {referenced}"))
}

fn pod_status(node: &str, new: &Value, old: &Value) -> Option<String> {
    if let Some(reason) = on_node(node, old, "write the status of pods") {
        return Some(reason);
    }

    let labels = |pod: &Value| meta::labels(pod).cloned().unwrap_or_default();
    if labels(new) != labels(old) {
        return Some(format!("a status update from node {node:?} may not change the pod's labels"));
    }

    let claims = |object: &Value| meta::list_at(object, &["status", "resourceClaimStatuses"]).to_vec();
    if claims(new) != claims(old) {
        return Some(format!("a status update from node {node:?} may not change the pod's resource claims"));
    }

    if meta::owner_references(new) != meta::owner_references(old) || meta::finalizers(new) != meta::finalizers(old) {
        return Some(format!("node {node:?} cannot update owners or finalizers through pod status"));
    }

    None
}

fn lease(node: &str, namespace: &str, name: &str) -> Option<String> {
    if namespace != "kube-node-lease" {
        return Some("a node has access only to the Leases in \"kube-node-lease\"".into());
    }
    (name != node).then(|| "a node has access only to the Lease of its own name".into())
}

fn claim_status(node: &str, subresource: &str, new: &Value, old: &Value) -> Option<String> {
    if subresource != "status" {
        return Some("a node may change only the status of a claim".into());
    }

    let protected_fields = |object: &Value| {
        let mut rest = object.clone();
        meta::unset(&mut rest, "resourceVersion");
        meta::unset(&mut rest, "managedFields");
        if let Some(status) = rest.get_mut("status").and_then(Value::as_object_mut) {
            for key in ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"] {
                status.shift_remove(key);
            }
        }
        rest
    };
    (protected_fields(new) != protected_fields(old)).then(|| {
        format!("node {node:?} is not allowed to update fields other than status.capacity and status.conditions")
    })
}

/// A node may only request certificates for its own name, from the two kubelet signers.
fn certificate(node: &str, request: &Value) -> Option<String> {
    let signer = meta::str_at(request, &["spec", "signerName"]);
    if !matches!(signer, "kubernetes.io/kube-apiserver-client-kubelet" | "kubernetes.io/kubelet-serving") {
        return Some(format!("node {node:?} cannot request certificates from signer {signer:?}"));
    }
    let is_own = subject_of(request)
        .is_some_and(|(name, groups)| name.strip_prefix(NODE_USER_PREFIX) == Some(node) && groups == [NODES]);
    (!is_own).then(|| format!("node {node:?} can only request certificates for {NODE_USER_PREFIX}{node} in {NODES}"))
}

/// The common name and organizations in a certificate request.
pub fn subject_of(request: &Value) -> Option<(String, Vec<String>)> {
    use x509_parser::prelude::{FromDer, X509CertificationRequest};

    let pem = skiff_types::base64::decode(meta::str_at(request, &["spec", "request"]))?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).ok()?;

    let subject = &request.certification_request_info.subject;
    let name = subject.iter_common_name().next()?.as_str().ok()?.to_string();
    let groups = subject
        .iter_organization()
        .map(|organization| organization.as_str().map(String::from))
        .collect::<Result<_, _>>()
        .ok()?;

    Some((name, groups))
}

/// A node may only evict its own pods.
pub fn eviction(user: &UserInfo, pod: &Value) -> Result<(), Status> {
    let Some(node) = user.node() else { return Ok(()) };
    if meta::str_at(pod, &["spec", "nodeName"]) == node {
        return Ok(());
    }
    let reason = format!("node {node} may evict only the pods that are assigned to it");
    Err(Status::forbidden("", "pods", meta::name(pod), &reason))
}

/// A node may only request tokens that are bound by UID to one of its pods, for an audience that the pod uses.
///
/// `pod` is the bound pod, if it exists. `driver_audiences` are the audiences that its CSI drivers request.
pub fn token(
    user: &UserInfo,
    account: &str,
    request: &Value,
    pod: Option<&Value>,
    driver_audiences: &[String],
) -> Result<(), Status> {
    let Some(node) = user.node() else { return Ok(()) };

    let reject = |reason: &str| Err(Status::forbidden("", "serviceaccounts", account, reason));
    let bound = |key: &str| meta::str_at(request, &["spec", "boundObjectRef", key]);
    if bound("kind") != "Pod" || bound("apiVersion") != "v1" || bound("name").is_empty() {
        return reject("a token for a node must be bound to a pod");
    }
    if bound("uid").is_empty() {
        return reject("a token for a node must name the UID of its pod");
    }

    let Some(pod) = pod else { return Err(Status::not_found("", "pods", bound("name"))) };
    if meta::uid(pod) != bound("uid") {
        return reject(&format!(
            "spec.boundObjectRef.uid is {}, but the pod of that name has another UID; read the pod again",
            bound("uid")
        ));
    }
    if meta::str_at(pod, &["spec", "nodeName"]) != node {
        return reject("the token's pod is assigned to another node");
    }

    let requested_audience = match meta::list_at(request, &["spec", "audiences"]) {
        [] => "",
        [audience] => audience.as_str().unwrap_or_default(),
        _ => return reject("a token for a node has at most one audience"),
    };
    let sources = meta::list_at(pod, &["spec", "volumes"])
        .iter()
        .flat_map(|volume| meta::list_at(volume, &["projected", "sources"]));
    let mut tokens = sources.filter_map(|source| source.get("serviceAccountToken").filter(|token| token.is_object()));
    let is_projected = tokens.any(|token| meta::str_at(token, &["audience"]) == requested_audience);
    if is_projected || driver_audiences.iter().any(|audience| audience == requested_audience) {
        return Ok(());
    }

    reject(&format!(
        "no volume of the pod names the audience {requested_audience:?}, and no role lets {} request it",
        user.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_restricted_labels() {
        for (label, expected) in [
            ("kubernetes.io/hostname", false),
            ("topology.kubernetes.io/zone", false),
            ("node.kubernetes.io/instance-type", false),
            ("x.node.kubernetes.io/y", false),
            ("kubelet.kubernetes.io/y", false),
            ("example.com/role", false),
            ("role", false),
            ("notkubernetes.io/role", false),
            ("node-restriction.kubernetes.io/role", true),
            ("a.node-restriction.kubernetes.io/role", true),
            ("node-role.kubernetes.io/control-plane", true),
            ("kubernetes.io/anything", true),
            ("x.k8s.io/anything", true),
        ] {
            assert_eq!(is_restricted(label), expected, "{label}");
        }
    }

    #[test]
    fn a_node_writes_its_own_node() {
        let check = |operation, name: &str, new: Value, old: Value, expected: &str| {
            let found = node_write("n1", operation, name, &new, &old).unwrap_or_default();
            assert_eq!(found, expected, "{new}");
        };

        let node = |labels: Value, spec: Value| json!({"metadata": {"name": "n1", "labels": labels}, "spec": spec});
        let plain = || node(json!({}), json!({}));
        let other_node_denied = "node \"n1\" may change only itself, not node \"n2\"";
        check(Operation::Create, "n2", plain(), Value::Null, other_node_denied);
        check(
            Operation::Create,
            "n1",
            node(json!({"kubernetes.io/os": "linux"}), json!({"taints": [1]})),
            Value::Null,
            "",
        );

        let labels = "these labels are not for node \"n1\" to set: k8s.io/x, node-role.kubernetes.io/worker";
        check(
            Operation::Create,
            "n1",
            node(json!({"node-role.kubernetes.io/worker": "", "k8s.io/x": ""}), json!({})),
            Value::Null,
            labels,
        );
        check(
            Operation::Update,
            "n1",
            node(json!({}), json!({"taints": []})),
            node(json!({}), json!({"taints": [1]})),
            "node \"n1\" may not change its own taints",
        );

        let range = node(json!({}), json!({"podCIDRs": ["10.42.7.0/25"]}));
        check(Operation::Update, "n1", range, plain(), "node \"n1\" is not allowed to set podCIDR");

        let label_denied = "a node may not change these labels: node-restriction.kubernetes.io/a";
        check(
            Operation::Update,
            "n1",
            plain(),
            node(json!({"node-restriction.kubernetes.io/a": "b"}), json!({})),
            label_denied,
        );
        check(Operation::Update, "n1", plain(), plain(), "");
        check(Operation::Delete, "n1", Value::Null, plain(), "node \"n1\" is not allowed to delete itself");
    }

    #[test]
    fn mirror_pod_cannot_reference_objects() {
        let pod = |spec: Value, owner: Value| {
            let mut spec = spec;
            spec["nodeName"] = json!("n1");
            json!({"metadata": {"name": "p", "annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": owner}, "spec": spec})
        };

        let own = || json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u", "controller": true}]);
        let check = |pod: Value, expected: &str| {
            let found = mirror_pod("n1", &pod, Some("u")).unwrap_or_default();
            assert!(
                found.ends_with(expected) && found.is_empty() == expected.is_empty(),
                "{pod}: {found:?}, not {expected:?}"
            );
        };

        check(pod(json!({}), own()), "");
        check(json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1"}}), "\"kubernetes.io/config.mirror\"");
        check(pod(json!({}), json!([])), "needs an owner reference, which names that node");
        check(pod(json!({}), json!([own()[0], own()[0]])), "needs a single owner reference, which names that node");

        let mut owners = own();
        owners[0]["kind"] = json!("Deployment");
        check(pod(json!({}), owners), "needs an owner reference, which names that node");

        let mut owners = own();
        owners[0]["uid"] = json!("v");
        check(pod(json!({}), owners), "node n1 UID mismatch: expected u got v");

        let mut owners = own();
        owners[0]["blockOwnerDeletion"] = json!(true);
        check(pod(json!({}), owners), "may not have blockOwnerDeletion");

        for (spec, referenced) in [
            (json!({"serviceAccountName": "app"}), "a service account"),
            (
                json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]}),
                "a service account",
            ),
            (json!({"imagePullSecrets": [{"name": "s"}]}), "secrets"),
            (json!({"containers": [{"envFrom": [{"configMapRef": {"name": "c"}}]}]}), "configmaps"),
            (json!({"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]}), "persistentvolumeclaims"),
            (
                json!({"volumes": [{"projected": {"sources": [{"clusterTrustBundle": {"path": "t"}}]}}]}),
                "clustertrustbundles",
            ),
            (json!({"resourceClaims": [{"name": "a"}]}), "resourceclaims"),
        ] {
            check(pod(spec, own()), &format!("creates may not use {referenced}"));
        }
    }

    #[test]
    fn node_gets_tokens_only_for_its_pods() {
        let user = UserInfo::new("system:node:n1", [NODES]);
        let pod = |node: &str| {
            json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"nodeName": node, "volumes": [{"projected": {"sources": [
                {"serviceAccountToken": {"path": "a"}}, {"serviceAccountToken": {"path": "b", "audience": "vault"}}]}}]}})
        };

        let request = |kind: &str, uid: &str, audiences: Value| json!({"spec": {"audiences": audiences, "boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": "p", "uid": uid}}});

        for (request, pod, expected) in [
            (request("Pod", "u", json!([])), Some(pod("n1")), ""),
            (request("Pod", "u", json!(["vault"])), Some(pod("n1")), ""),
            (request("Pod", "u", json!(["other"])), Some(pod("n1")), "names the audience \"other\""),
            (request("Pod", "u", json!(["vault", ""])), Some(pod("n1")), "a token for a node has at most one audience"),
            (request("Pod", "u", json!([])), Some(pod("n2")), "assigned to another node"),
            (request("Pod", "v", json!([])), Some(pod("n1")), "has another UID"),
            (request("Pod", "", json!([])), Some(pod("n1")), "must name the UID"),
            (request("Pod", "u", json!([])), None, "not found"),
            (request("Secret", "u", json!([])), None, "must be bound to a pod"),
            (json!({"spec": {}}), None, "must be bound to a pod"),
        ] {
            let found = token(&user, "app", &request, pod.as_ref(), &[]).err().map(|s| s.message).unwrap_or_default();
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{request}: {found}");
        }

        let non_node = UserInfo::new("alice", []);
        assert!(token(&non_node, "app", &json!({}), None, &[]).is_ok());
    }
}

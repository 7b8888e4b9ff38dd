//! The node's own rights: what runs on it, and no more.
//!
//! Source: Kubernetes documentation, "Using Node Authorization", with its selectors (`AuthorizeNodeWithSelectors`). What a node may
//! write into an object that it may touch is the matter of admission (`crate::admission::node`).

use super::pod_graph::PodGraphCache;
use super::rbac::Attributes;
use super::{ingress_secrets, node_volumes};
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Fresh;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::status::Status;

/// What the rules say to a node's request.
#[derive(Debug, PartialEq)]
enum Rule {
    Yes,
    /// With why, for whoever is refused in the end.
    No(String),
    /// If a pod on the node uses this object; a Secret also if the node serves an Ingress with it.
    IfUsed(&'static str),
}

/// Whether the node may; otherwise the reason, empty where there is nothing to say.
pub async fn decide(
    context: &Context,
    pods: &PodGraphCache,
    node: &str,
    wanted: &Attributes,
) -> Result<Result<(), String>, Status> {
    let unrelated = || Err(format!("no relationship found between node '{node}' and this object"));
    Ok(match rule(node, wanted) {
        Rule::Yes => Ok(()),
        Rule::No(why) => Err(why),
        Rule::IfUsed(_) if wanted.name.is_empty() => Err("No Object name found".into()),
        Rule::IfUsed("persistentvolumes") => {
            if uses_volume(context, pods, node, &wanted.name).await? {
                Ok(())
            } else {
                unrelated()
            }
        }
        Rule::IfUsed("volumeattachments") => match node_volumes::has_attachment(context, node, &wanted.name).await? {
            true => Ok(()),
            false => unrelated(),
        },
        Rule::IfUsed(resource) => {
            let (namespace, name) = (&wanted.namespace, &wanted.name);
            let used = pods.uses(&context.store, node, resource, namespace, name).await?
                || resource == "secrets" && node_volumes::has_secret(context, pods, node, namespace, name).await?
                || resource == "secrets" && ingress_secrets::has_certificate(context, node, namespace, name).await?;
            if used { Ok(()) } else { unrelated() }
        }
    })
}

/// A volume is used by the claim that is bound to it, and both say so.
async fn uses_volume(context: &Context, pods: &PodGraphCache, node: &str, name: &str) -> Result<bool, Status> {
    let read = async |resource: &str, namespace: &str, name: &str| {
        let found = context.read_key(&keys::object_of("", resource, namespace, name), Fresh::Linearizable).await?;
        Ok::<Value, Status>(found.map(|f| f.decode()).unwrap_or_default())
    };
    let volume = read("persistentvolumes", "", name).await?;
    let of = |key: &str| meta::str_at(&volume, &["spec", "claimRef", key]).to_string();
    let (namespace, claim) = (of("namespace"), of("name"));
    if claim.is_empty() || !pods.uses(&context.store, node, "persistentvolumeclaims", &namespace, &claim).await? {
        return Ok(false);
    }
    let bound = read("persistentvolumeclaims", &namespace, &claim).await?;
    Ok(meta::str_at(&bound, &["spec", "volumeName"]) == name)
}

fn rule(node: &str, wanted: &Attributes) -> Rule {
    if wanted.path.is_some() {
        return only(false);
    }
    let (verb, sub) = (wanted.verb.as_str(), wanted.subresource.as_str());
    let (read, write) = (matches!(verb, "get" | "list" | "watch"), matches!(verb, "update" | "patch"));
    match (wanted.group.as_str(), wanted.resource.as_str(), sub) {
        ("", "secrets", _) => read_only(read, wanted, "secrets"),
        ("", "configmaps", _) => read_only(read, wanted, "configmaps"),
        ("", "persistentvolumeclaims", "status") if write => Rule::IfUsed("persistentvolumeclaims"),
        ("", "persistentvolumeclaims", _) => get_only(verb, sub, "persistentvolumeclaims"),
        ("", "persistentvolumes", _) => get_only(verb, sub, "persistentvolumes"),
        ("resource.k8s.io", "resourceclaims", _) => get_only(verb, sub, "resourceclaims"),
        // Drivers offer devices; a node only withdraws its own, when their driver has gone.
        ("resource.k8s.io", "resourceslices", "") => {
            only(verb == "deletecollection" && wanted.fields.required("spec.nodeName") == Some(node))
        }
        ("", "serviceaccounts", "") => get_only(verb, sub, "serviceaccounts"),
        ("", "serviceaccounts", "token") => match verb == "create" && !wanted.name.is_empty() {
            true => Rule::IfUsed("serviceaccounts"),
            false => no("can only create tokens for individual service accounts"),
        },
        ("coordination.k8s.io", "leases", _) => lease(node, wanted),
        ("storage.k8s.io", "volumeattachments", _) => get_only(verb, sub, "volumeattachments"),
        ("storage.k8s.io", "csinodes", "") => csi_node(node, wanted),
        ("", "nodes", "") if read => own_node(node, &wanted.name),
        ("", "nodes", "") => only(verb == "create" || write),
        ("", "nodes" | "pods", "status") => only(write),
        ("", "pods", "") => match verb {
            "get" => Rule::IfUsed("pods"),
            "list" | "watch" => match wanted.fields.required("spec.nodeName") == Some(node) {
                true => Rule::Yes,
                false => no("can only list/watch pods with spec.nodeName field selector"),
            },
            _ => only(matches!(verb, "create" | "delete")),
        },
        ("", "pods", "eviction") => only(verb == "create"),
        ("", "services", "") | ("discovery.k8s.io", "endpointslices", "") => only(read),
        ("", "endpoints", "") => only(verb == "get"),
        ("node.k8s.io", "runtimeclasses", "") | ("storage.k8s.io", "csidrivers", "") => only(read),
        ("" | "events.k8s.io", "events", "") => only(verb == "create" || write),
        ("authentication.k8s.io", "tokenreviews", "")
        | ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews", "") => only(verb == "create"),
        ("certificates.k8s.io", "certificatesigningrequests", "") => only(read || verb == "create"),
        _ => only(false),
    }
}

fn no(why: &str) -> Rule {
    Rule::No(why.into())
}

/// For rules whose refusal needs no words.
fn only(allowed: bool) -> Rule {
    if allowed { Rule::Yes } else { no("") }
}

fn read_only(read: bool, wanted: &Attributes, resource: &'static str) -> Rule {
    match (read, wanted.subresource.as_str(), wanted.namespace.as_str()) {
        (false, ..) => no("can only read resources of this type"),
        (true, "", "") => no("can only read namespaced object of this type"),
        (true, "", _) => Rule::IfUsed(resource),
        _ => no("cannot read subresource"),
    }
}

/// Whether a verb is of one object, and one that a node has for what is its own.
fn is_of_one(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn lease(node: &str, wanted: &Attributes) -> Rule {
    if !is_of_one(&wanted.verb) || !wanted.subresource.is_empty() {
        no("can only get, create, update, patch, or delete a node lease")
    } else if wanted.namespace != "kube-node-lease" {
        no("can only access leases in the \"kube-node-lease\" system namespace")
    } else if wanted.verb != "create" && wanted.name != node {
        no("can only access node lease with the same name as the requesting node")
    } else {
        Rule::Yes
    }
}

fn csi_node(node: &str, wanted: &Attributes) -> Rule {
    if !is_of_one(&wanted.verb) {
        no("can only get, create, update, patch, or delete a CSINode")
    } else if wanted.verb != "create" && wanted.name != node {
        no("can only access CSINode with the same name as the requesting node")
    } else {
        Rule::Yes
    }
}

fn own_node(node: &str, name: &str) -> Rule {
    match name {
        name if name == node => Rule::Yes,
        "" => Rule::No(format!("node '{node}' cannot read all nodes, only its own Node object")),
        name => Rule::No(format!("node '{node}' cannot read '{name}', only its own Node object")),
    }
}

fn get_only(verb: &str, sub: &str, resource: &'static str) -> Rule {
    match (verb, sub) {
        ("get", "") => Rule::IfUsed(resource),
        ("get", _) => Rule::No("cannot get subresource".into()),
        _ => Rule::No("can only get individual resources of this type".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::selector::FieldSelector;

    #[test]
    fn a_node_may_what_its_pods_need() {
        // `verb group/resource/sub namespace name selector`, with `-` for nothing.
        let check = |request: &str, expect: &str| {
            let words: Vec<&str> = request.split(' ').map(|w| if w == "-" { "" } else { w }).collect();
            let path: Vec<&str> = words[1].split('/').collect();
            let text = |list: &[&str], at: usize| list.get(at).copied().unwrap_or_default().to_string();
            let wanted = Attributes {
                verb: text(&words, 0),
                group: text(&path, 0),
                resource: text(&path, 1),
                subresource: text(&path, 2),
                namespace: text(&words, 2),
                name: text(&words, 3),
                fields: FieldSelector::read(&text(&words, 4)).unwrap(),
                ..Default::default()
            };
            let found = match rule("n1", &wanted) {
                Rule::Yes => "yes".to_string(),
                Rule::IfUsed(resource) => format!("if {resource}"),
                Rule::No(why) => format!("no {why}"),
            };
            assert_eq!(found.trim(), expect, "{request}");
        };
        check("get /secrets a s", "if secrets");
        check("list /secrets a s", "if secrets");
        check("list /secrets - s", "no can only read namespaced object of this type");
        check("update /secrets a s", "no can only read resources of this type");
        check("get /persistentvolumes - v", "if persistentvolumes");
        check("list /persistentvolumes", "no can only get individual resources of this type");
        check("patch /persistentvolumeclaims/status a c", "if persistentvolumeclaims");
        check("patch /persistentvolumeclaims a c", "no can only get individual resources of this type");
        check("get resource.k8s.io/resourceclaims a c", "if resourceclaims");
        check("create /serviceaccounts/token a app", "if serviceaccounts");
        check("create /serviceaccounts/token a", "no can only create tokens for individual service accounts");
        check("list /serviceaccounts a", "no can only get individual resources of this type");
        check("get /nodes - n1", "yes");
        check("get /nodes - n2", "no node 'n1' cannot read 'n2', only its own Node object");
        check("watch /nodes", "no node 'n1' cannot read all nodes, only its own Node object");
        check("patch /nodes/status - n1", "yes");
        check("delete /nodes - n1", "no");
        check("get /nodes/proxy - n1", "no");
        check("get /pods a p", "if pods");
        check("deletecollection resource.k8s.io/resourceslices - - spec.nodeName=n1", "yes");
        check("deletecollection resource.k8s.io/resourceslices - - spec.nodeName=n2", "no");
        check("create resource.k8s.io/resourceslices", "no");
        check("list /pods - - spec.nodeName=n1", "yes");
        check("watch /pods a - spec.nodeName=n2", "no can only list/watch pods with spec.nodeName field selector");
        check("list /pods - - spec.nodeName!=n1", "no can only list/watch pods with spec.nodeName field selector");
        check("deletecollection /pods a - spec.nodeName=n1", "no");
        check("create /pods/exec a p", "no");
        check("update /pods a p", "no");
        check("create /pods/eviction a p", "yes");
        check("update coordination.k8s.io/leases kube-node-lease n1", "yes");
        check(
            "update coordination.k8s.io/leases kube-node-lease n2",
            "no can only access node lease with the same name as the requesting node",
        );
        check(
            "create coordination.k8s.io/leases kube-system x",
            "no can only access leases in the \"kube-node-lease\" system namespace",
        );
        check(
            "list coordination.k8s.io/leases kube-node-lease",
            "no can only get, create, update, patch, or delete a node lease",
        );
        check("create certificates.k8s.io/certificatesigningrequests", "yes");
        check("update certificates.k8s.io/certificatesigningrequests/approval - x", "no");
        check("list apps/deployments", "no");
    }
}

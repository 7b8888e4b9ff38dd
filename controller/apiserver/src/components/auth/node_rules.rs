//! The Node authorizer: a node may access only what its pods need.
//!
//! Source: Kubernetes documentation, "Using Node Authorization", including selectors (`AuthorizeNodeWithSelectors`).
//! Admission (`crate::components::admission::node`) restricts the content of its writes.

use super::pod_graph::PodGraphCache;
use super::rbac::Attributes;
use super::{ingress_secrets, node_volumes};
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

/// The static rule for a node's request.
#[derive(Debug, PartialEq)]
enum Rule {
    Allow,
    /// Not allowed, with a reason for the final error.
    Deny(String),
    /// Allowed if a pod on the node uses the object. A Secret is also allowed if the node serves an Ingress with it.
    IfUsed(&'static str),
}

/// Authorizes a node's request. The inner error is the reason for denial, which may be empty.
pub async fn decide(
    context: &Context,
    pods: &PodGraphCache,
    node: &str,
    attributes: &Attributes,
) -> Result<Result<(), String>, Status> {
    let unrelated = || Err(format!("node '{node}' runs no pod that uses this object"));
    Ok(match rule(node, attributes) {
        Rule::Allow => Ok(()),
        Rule::Deny(reason) => Err(reason),
        Rule::IfUsed(_) if attributes.name.is_empty() => Err("No Object name found".into()),
        Rule::IfUsed("persistentvolumes") => {
            if uses_volume(context, pods, node, &attributes.name).await? {
                Ok(())
            } else {
                unrelated()
            }
        }
        Rule::IfUsed("volumeattachments") => {
            if node_volumes::has_attachment(context, node, &attributes.name).await? {
                Ok(())
            } else {
                unrelated()
            }
        }
        Rule::IfUsed(resource) => {
            let namespace = &attributes.namespace;
            let name = &attributes.name;
            let is_used = pods.uses(&context.store, node, resource, namespace, name).await?
                || resource == "secrets" && node_volumes::has_secret(context, pods, node, namespace, name).await?
                || resource == "secrets" && ingress_secrets::has_certificate(context, node, namespace, name).await?;
            if is_used { Ok(()) } else { unrelated() }
        }
    })
}

/// Whether a pod on the node uses the PVC that is bound to this volume. The binding must be mutual.
async fn uses_volume(context: &Context, pods: &PodGraphCache, node: &str, name: &str) -> Result<bool, Status> {
    let read = async |resource: &str, namespace: &str, name: &str| {
        let stored =
            context.read_key(&keys::object_of("", resource, namespace, name), Consistency::Linearizable).await?;
        Ok::<Value, Status>(stored.map(|stored| stored.decode()).unwrap_or_default())
    };

    let volume = read("persistentvolumes", "", name).await?;
    let claim_field = |key: &str| meta::str_at(&volume, &["spec", "claimRef", key]).to_string();
    let namespace = claim_field("namespace");
    let claim = claim_field("name");
    if claim.is_empty() || !pods.uses(&context.store, node, "persistentvolumeclaims", &namespace, &claim).await? {
        return Ok(false);
    }

    let bound_claim = read("persistentvolumeclaims", &namespace, &claim).await?;
    Ok(meta::str_at(&bound_claim, &["spec", "volumeName"]) == name)
}

fn rule(node: &str, attributes: &Attributes) -> Rule {
    if attributes.path.is_some() {
        return allow_if(false);
    }

    let verb = attributes.verb.as_str();
    let subresource = attributes.subresource.as_str();
    let is_read = matches!(verb, "get" | "list" | "watch");
    let is_write = matches!(verb, "update" | "patch");

    match (attributes.group.as_str(), attributes.resource.as_str(), subresource) {
        ("", "secrets", _) => read_only(is_read, attributes, "secrets"),
        ("", "configmaps", _) => read_only(is_read, attributes, "configmaps"),
        ("", "persistentvolumeclaims", "status") if is_write => Rule::IfUsed("persistentvolumeclaims"),
        ("", "persistentvolumeclaims", _) => get_only(verb, subresource, "persistentvolumeclaims"),
        ("", "persistentvolumes", _) => get_only(verb, subresource, "persistentvolumes"),
        ("resource.k8s.io", "resourceclaims", _) => get_only(verb, subresource, "resourceclaims"),
        // Drivers publish devices. A node only deletes its own slices, after their driver has gone.
        ("resource.k8s.io", "resourceslices", "") => {
            allow_if(verb == "deletecollection" && attributes.fields.required("spec.nodeName") == Some(node))
        }
        ("", "serviceaccounts", "") => get_only(verb, subresource, "serviceaccounts"),
        ("", "serviceaccounts", "token") => {
            if verb == "create" && !attributes.name.is_empty() {
                Rule::IfUsed("serviceaccounts")
            } else {
                deny("a node may only create tokens for a named service account")
            }
        }
        ("coordination.k8s.io", "leases", _) => lease(node, attributes),
        ("storage.k8s.io", "volumeattachments", _) => get_only(verb, subresource, "volumeattachments"),
        ("storage.k8s.io", "csinodes", "") => csi_node(node, attributes),
        ("", "nodes", "") if is_read => own_node(node, &attributes.name),
        ("", "nodes", "") => allow_if(verb == "create" || is_write),
        ("", "nodes" | "pods", "status") => allow_if(is_write),
        ("", "pods", "") => match verb {
            "get" => Rule::IfUsed("pods"),
            "list" | "watch" => {
                if attributes.fields.required("spec.nodeName") == Some(node) {
                    Rule::Allow
                } else {
                    deny("a node may list or watch pods only with its name in the field selector spec.nodeName")
                }
            }
            _ => allow_if(matches!(verb, "create" | "delete")),
        },
        ("", "pods", "eviction") => allow_if(verb == "create"),
        ("", "services", "") | ("discovery.k8s.io", "endpointslices", "") => allow_if(is_read),
        ("", "endpoints", "") => allow_if(verb == "get"),
        ("node.k8s.io", "runtimeclasses", "") | ("storage.k8s.io", "csidrivers", "") => allow_if(is_read),
        ("" | "events.k8s.io", "events", "") => allow_if(verb == "create" || is_write),
        ("authentication.k8s.io", "tokenreviews", "")
        | ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews", "") => {
            allow_if(verb == "create")
        }
        ("certificates.k8s.io", "certificatesigningrequests", "") => allow_if(is_read || verb == "create"),
        _ => allow_if(false),
    }
}

fn deny(reason: &str) -> Rule {
    Rule::Deny(reason.into())
}

/// Allows, or denies without a reason.
fn allow_if(is_allowed: bool) -> Rule {
    if is_allowed { Rule::Allow } else { deny("") }
}

fn read_only(is_read: bool, attributes: &Attributes, resource: &'static str) -> Rule {
    match (is_read, attributes.subresource.as_str(), attributes.namespace.as_str()) {
        (false, ..) => deny("a node has read-only access to this resource"),
        (true, "", "") => deny("a node must name the namespace of this resource"),
        (true, "", _) => Rule::IfUsed(resource),
        _ => deny("cannot read subresource"),
    }
}

/// Whether a verb acts on a single object.
fn is_single_object_verb(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn lease(node: &str, attributes: &Attributes) -> Rule {
    if !is_single_object_verb(&attributes.verb) || !attributes.subresource.is_empty() {
        deny("a node may not use this verb on Leases")
    } else if attributes.namespace != "kube-node-lease" {
        deny("a node has access only to the Leases in \"kube-node-lease\"")
    } else if attributes.verb != "create" && attributes.name != node {
        deny("a node has access only to the Lease of its own name")
    } else {
        Rule::Allow
    }
}

fn csi_node(node: &str, attributes: &Attributes) -> Rule {
    if !is_single_object_verb(&attributes.verb) {
        deny("a node may not use this verb on CSINodes")
    } else if attributes.verb != "create" && attributes.name != node {
        deny("a node has access only to the CSINode of its own name")
    } else {
        Rule::Allow
    }
}

fn own_node(node: &str, name: &str) -> Rule {
    match name {
        name if name == node => Rule::Allow,
        "" => Rule::Deny(format!("node '{node}' may read only itself, so the request must have its name")),
        name => Rule::Deny(format!("node '{node}' may read only itself, not '{name}'")),
    }
}

fn get_only(verb: &str, subresource: &str, resource: &'static str) -> Rule {
    match (verb, subresource) {
        ("get", "") => Rule::IfUsed(resource),
        ("get", _) => Rule::Deny("cannot get subresource".into()),
        _ => Rule::Deny("a node may only get this resource by name".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::field_selector::FieldSelector;

    #[test]
    fn node_may_access_what_its_pods_need() {
        // `verb group/resource/sub namespace name selector`, with `-` for nothing.
        for (request, expected) in [
            ("get /secrets a s", "if secrets"),
            ("list /secrets a s", "if secrets"),
            ("list /secrets - s", "no a node must name the namespace of this resource"),
            ("update /secrets a s", "no a node has read-only access to this resource"),
            ("get /persistentvolumes - v", "if persistentvolumes"),
            ("list /persistentvolumes", "no a node may only get this resource by name"),
            ("patch /persistentvolumeclaims/status a c", "if persistentvolumeclaims"),
            ("patch /persistentvolumeclaims a c", "no a node may only get this resource by name"),
            ("get resource.k8s.io/resourceclaims a c", "if resourceclaims"),
            ("create /serviceaccounts/token a app", "if serviceaccounts"),
            ("create /serviceaccounts/token a", "no a node may only create tokens for a named service account"),
            ("list /serviceaccounts a", "no a node may only get this resource by name"),
            ("get /nodes - n1", "yes"),
            ("get /nodes - n2", "no node 'n1' may read only itself, not 'n2'"),
            ("watch /nodes", "no node 'n1' may read only itself, so the request must have its name"),
            ("patch /nodes/status - n1", "yes"),
            ("delete /nodes - n1", "no"),
            ("get /nodes/proxy - n1", "no"),
            ("get /pods a p", "if pods"),
            ("deletecollection resource.k8s.io/resourceslices - - spec.nodeName=n1", "yes"),
            ("deletecollection resource.k8s.io/resourceslices - - spec.nodeName=n2", "no"),
            ("create resource.k8s.io/resourceslices", "no"),
            ("list /pods - - spec.nodeName=n1", "yes"),
            (
                "watch /pods a - spec.nodeName=n2",
                "no a node may list or watch pods only with its name in the field selector spec.nodeName",
            ),
            (
                "list /pods - - spec.nodeName!=n1",
                "no a node may list or watch pods only with its name in the field selector spec.nodeName",
            ),
            ("deletecollection /pods a - spec.nodeName=n1", "no"),
            ("create /pods/exec a p", "no"),
            ("update /pods a p", "no"),
            ("create /pods/eviction a p", "yes"),
            ("update coordination.k8s.io/leases kube-node-lease n1", "yes"),
            (
                "update coordination.k8s.io/leases kube-node-lease n2",
                "no a node has access only to the Lease of its own name",
            ),
            (
                "create coordination.k8s.io/leases kube-system x",
                "no a node has access only to the Leases in \"kube-node-lease\"",
            ),
            ("list coordination.k8s.io/leases kube-node-lease", "no a node may not use this verb on Leases"),
            ("create certificates.k8s.io/certificatesigningrequests", "yes"),
            ("update certificates.k8s.io/certificatesigningrequests/approval - x", "no"),
            ("list apps/deployments", "no"),
        ] {
            let parts: Vec<&str> = request.split(' ').map(|part| if part == "-" { "" } else { part }).collect();
            let path: Vec<&str> = parts[1].split('/').collect();
            let text = |list: &[&str], index: usize| list.get(index).copied().unwrap_or_default().to_string();
            let attributes = Attributes {
                verb: text(&parts, 0),
                group: text(&path, 0),
                resource: text(&path, 1),
                subresource: text(&path, 2),
                namespace: text(&parts, 2),
                name: text(&parts, 3),
                fields: FieldSelector::read(&text(&parts, 4)).unwrap(),
                ..Default::default()
            };
            let found = match rule("n1", &attributes) {
                Rule::Allow => "yes".to_string(),
                Rule::IfUsed(resource) => format!("if {resource}"),
                Rule::Deny(reason) => format!("no {reason}"),
            };

            assert_eq!(found.trim(), expected, "{request}");
        }
    }
}

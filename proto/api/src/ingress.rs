//! Ingresses that the cluster's own nodes serve: by which names the class, the nodes and the controllers know each other.

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::{Value, json};
use skiff_types::read::Decode as _;

/// The class that every cluster begins with.
pub const CLASS: &str = "skiff";
/// Who serves it: an IngressClass that names this controller is served by the nodes, whatever it is called.
pub const CONTROLLER: &str = "skiff.dev/ingress";
/// On a Node, by its agent: the ports on which it serves Ingresses, with a comma between. Empty where it was told to serve none.
pub const PORTS: &str = "skiff.dev/ingress-ports";
/// A Node's condition, there while there is something to serve: whether it listens on all these ports.
pub const READY: &str = "IngressReady";
/// A Node with this label takes no traffic from outside. Source: Kubernetes documentation, "Well-Known Labels".
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// A Node with this label serves no Ingress, and so gets no certificate. A node cannot take a label of this prefix off itself.
/// Source: Kubernetes documentation, "Using Admission Controllers", "NodeRestriction".
pub const WITHHELD: &str = "node-restriction.kubernetes.io/no-ingress";
/// How a class was named before `ingressClassName` was there.
const OLD_CLASS: &str = "kubernetes.io/ingress.class";

/// Marks the class of Ingresses that name none.
pub const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// The `loadBalancerClass` of Services that get addresses of their own, out of the servers' `--load-balancer-pool`.
pub const POOL: &str = "skiff.dev/pool";
/// Such a Service's condition: while it is true, its message is the name of the node that answers for these addresses.
pub const ANNOUNCED: &str = "Announced";

/// Whether a Service is to have addresses of the pool.
pub fn is_pooled(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.as_deref() == Some(POOL)
    })
}

/// The node that answers for a Service's addresses of the pool.
pub fn announcer(service: &Service) -> Option<&str> {
    let mut conditions = service.status.as_ref().filter(|_| is_pooled(service))?.conditions.iter().flatten();
    conditions.find(|one| one.type_ == ANNOUNCED && one.status == "True").map(|one| one.message.as_str())
}

/// The class as a new cluster gets it.
pub fn class() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": CLASS, "annotations": {
            DEFAULT: "true",
            "kubernetes.io/description": "Served by every node of the cluster on its own addresses.",
        }},
        "spec": {"controller": CONTROLLER},
    })
}

/// The class that an Ingress asks for.
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let named = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    named.or_else(|| ingress.metadata.annotations.as_ref()?.get(OLD_CLASS).map(String::as_str))
}

/// The Secrets, in its namespace, that hold an Ingress's certificates.
pub fn secrets(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    tls.filter_map(|tls| tls.secret_name.as_deref()).filter(|name| !name.is_empty())
}

fn has_label(node: &Node, label: &str) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(label))
}

/// Whether a node takes traffic from outside.
pub fn is_open(node: &Node) -> bool {
    !has_label(node, EXCLUDED)
}

/// The ports on which a node serves Ingresses; none where it serves none, and then it is told of no certificates.
pub fn ports(node: &Node) -> Vec<u16> {
    let serves = is_open(node) && !has_label(node, WITHHELD);
    let said = node.metadata.annotations.as_ref().and_then(|all| all.get(PORTS)).filter(|_| serves);
    said.into_iter().flat_map(|text| text.split(',')).filter_map(|port| port.trim().parse().ok()).collect()
}

/// For who has objects as the store has them, JSON, and asks whether a Secret holds a certificate that a node needs: whether the node serves Ingresses at all.
pub fn node_serves(node: &[u8]) -> bool {
    Node::decode_exact(node).is_ok_and(|node| !ports(&node).is_empty())
}

/// The class of an Ingress whose certificate is in this Secret; None for every other Ingress.
pub fn class_with_secret(ingress: &[u8], secret: &str) -> Option<String> {
    let ingress = Ingress::decode_exact(ingress).ok()?;
    secrets(&ingress).any(|name| name == secret).then(|| class_of(&ingress).map(str::to_owned))?
}

/// Whether a class is served by the nodes.
pub fn is_own_class(class: &[u8]) -> bool {
    let class = IngressClass::decode_exact(class).ok();
    class.and_then(|class| class.spec?.controller).as_deref() == Some(CONTROLLER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_serves_on_the_ports_that_it_says() {
        let check = |metadata: Value, expect: &[u16]| {
            let node: Node = serde_json::from_value(json!({"metadata": metadata})).unwrap();
            assert_eq!(ports(&node), expect, "{metadata}");
        };
        check(json!({"annotations": {PORTS: "80,443"}}), &[80, 443]);
        check(json!({"annotations": {PORTS: ""}}), &[]);
        check(json!({"annotations": {PORTS: "x, 8080"}}), &[8080]);
        check(json!({}), &[]);
        check(json!({"annotations": {PORTS: "80,443"}, "labels": {EXCLUDED: ""}}), &[]);
        check(json!({"annotations": {PORTS: "80,443"}, "labels": {WITHHELD: ""}}), &[]);
    }

    #[test]
    fn an_ingress_names_its_class_and_its_secrets() {
        let check = |ingress: Value, class: Option<&str>, names: &[&str]| {
            let ingress: Ingress = serde_json::from_value(ingress).unwrap();
            assert_eq!(class_of(&ingress), class);
            assert_eq!(secrets(&ingress).collect::<Vec<_>>(), names);
        };
        check(json!({"metadata": {}}), None, &[]);
        let tls = json!([{"secretName": "a", "hosts": ["a.example"]}, {"hosts": ["b.example"]}, {"secretName": "c"}]);
        check(json!({"metadata": {}, "spec": {"ingressClassName": "x", "tls": tls}}), Some("x"), &["a", "c"]);
        check(json!({"metadata": {"annotations": {OLD_CLASS: "old"}}}), Some("old"), &[]);
    }
}

//! Selects the pods that back a Service and computes their endpoint conditions.
//!
//! A pod serves while it is Ready and its node is not suspected. Missing heartbeats alone never remove a Service's last
//! endpoints: if every ready pod is on a lost node, they all stay, so that an isolated control plane cannot break a
//! working Service.

use crate::action::Context;
use crate::{nodes, pods};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_types::bug;
use skiff_view::{Key, Lease, Pod};
use std::sync::Arc;

/// A pod that backs a Service, with its endpoint conditions.
pub(super) struct Backend {
    pub pod: Arc<Pod>,
    /// The zone of its node.
    pub zone: Option<String>,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
}

pub(super) fn select_backends(c: &Context<'_>, service: &Service) -> Vec<Backend> {
    let publish_all = service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses) == Some(true);
    let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(skiff_types::keys::PUBLISH_UNREADY));
    let publish_unready = annotation.is_some_and(|value| value == "true");

    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    let selector = service.spec.as_ref().and_then(|s| s.selector.clone()).unwrap_or_default();
    let candidates: Vec<_> = (c.view.pods_labelled(namespace, &selector))
        .filter(|(_, p)| p.ip.is_some() && !p.is_finished())
        .map(|(_, p)| p.clone())
        .collect();

    // The pod was ready when its node last reported it.
    let was_ready = |pod: &Pod| pod.is_ready() || pods::unready_reason(pod) == Some(nodes::NODE_LOST);
    let is_healthy = |pod: &Pod| pod.is_ready() && !is_down(c, pod);
    let keep_lost = !candidates.iter().any(|pod| is_healthy(pod) && !pod.is_deleting());

    let backend = |pod: Arc<Pod>| {
        let takes_traffic = bug!("unready_pods_are_endpoints") || is_healthy(&pod) || (keep_lost && was_ready(&pod));
        let is_published = takes_traffic || (publish_unready && !is_down(c, &pod));
        let terminating = pod.is_deleting() && !bug!("ending_pods_are_endpoints");
        // An endpoint that is `serving` but neither ready nor terminating gets no traffic and keeps its own DNS name.
        let keeps_name = pod.is_ready() && !terminating && hostname(service, &pod).is_some();

        let node = pod.node.as_deref().and_then(|name| c.view.nodes.get(&Key::new("", name)));
        let zone = node.and_then(|node| node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone").cloned());
        let ready = publish_all || (is_published && !terminating);
        Backend { zone, ready, serving: takes_traffic || keeps_name, terminating, pod }
    };
    candidates.into_iter().map(backend).collect()
}

/// Whether the pod's node has probably failed, or has stopped the pod because its fencing lease expired.
fn is_down(c: &Context<'_>, pod: &Pod) -> bool {
    let is_fenced = pod.lease == Lease::Armed && pod.node.as_deref().is_some_and(|node| c.liveness.has_lapsed(node));
    pods::is_suspected(c, pod) || is_fenced
}

/// The Service's IP families. Never empty.
pub(super) fn families(service: &Service) -> Vec<&'static str> {
    match service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref()) {
        None | Some([]) => vec!["IPv4"],
        Some(all) => all.iter().map(|family| if family == "IPv6" { "IPv6" } else { "IPv4" }).collect(),
    }
}

/// Resolves a Service port's `targetPort` on one pod.
pub(super) fn target_port(port: &ServicePort, pod: &Pod) -> Option<i32> {
    match &port.target_port {
        _ if bug!("target_port_ignored") => Some(port.port),
        None => Some(port.port),
        Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(n)) => Some(*n),
        Some(IntOrString::String(name)) => {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let sidecars = pod.spec.init_containers.iter().filter(|c| c.restart_policy.as_deref() == Some("Always"));
            let mut ports = pod.spec.containers.iter().chain(sidecars).flat_map(|c| &c.ports);
            ports
                .find(|p| p.name.as_deref() == Some(name) && p.protocol.as_deref().unwrap_or("TCP") == protocol)
                .map(|p| p.container_port)
        }
    }
}

/// (name, protocol, number, application protocol): pods with equal ports share a slice.
pub(super) type Ports = Vec<(Option<String>, String, i32, Option<String>)>;

pub(super) fn ports_of(service: &Service, pod: &Pod) -> Ports {
    let ports = service.spec.as_ref().and_then(|s| s.ports.as_ref());
    let resolve = |p: &ServicePort| {
        let protocol = p.protocol.clone().unwrap_or_else(|| "TCP".into());
        target_port(p, pod).map(|n| (p.name.clone(), protocol, n, p.app_protocol.clone()))
    };
    ports.into_iter().flatten().filter_map(resolve).collect()
}

pub(super) fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: Some(pod.identity.key.namespace.clone()),
        name: Some(pod.identity.key.name.clone()),
        uid: Some(pod.identity.uid.clone()),
        ..Default::default()
    }
}

/// The last transition time of the pod's Ready condition.
pub(super) fn changed_at(pod: &Pod) -> Option<Timestamp> {
    pod.ready.as_ref()?.since
}

pub(super) fn created_at(service: &Service) -> Option<Timestamp> {
    service.metadata.creation_timestamp.as_ref().map(|t| t.0)
}

/// The pod's DNS hostname under this Service.
pub(super) fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let name = pod.hostname.as_deref()?;
    (pod.spec.subdomain.as_deref() == service.metadata.name.as_deref()).then(|| name.to_owned())
}

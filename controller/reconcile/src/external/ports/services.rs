//! Reads which ports of the nodes a Service requests, and which its status has granted.

use super::holder::Port;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServicePort};
use skiff_types::keys::LOOPBACK_CONDITION;
use skiff_view::{AddressManager, View};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Whether another load balancer has given the Service its addresses. Skiff's own entries always have ports.
pub fn has_foreign_address(service: &Service) -> bool {
    let is_other = AddressManager::of(&service.metadata) == AddressManager::Other;
    ingress_points(service).iter().any(|point| is_other || point.ports.is_none())
}

/// Whether the nodes serve this Service: it has type `LoadBalancer`, and neither the class nor an address of another
/// controller.
pub fn is_node_load_balancer(view: &View, service: &Service) -> bool {
    if view.disabled.load_balancer || has_foreign_address(service) {
        return false;
    }

    let spec = service.spec.as_ref().filter(|_| service.metadata.deletion_timestamp.is_none());
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

/// The ingress points in a Service's status.
pub fn ingress_points(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default()
}

pub fn entries(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default()
}

pub fn port_of(entry: &ServicePort) -> Port {
    (entry.protocol.as_deref().unwrap_or("TCP").to_owned(), entry.port)
}

/// The ports that its status grants.
pub fn held(service: &Service) -> BTreeSet<Port> {
    let statuses = ingress_points(service).first().into_iter().flat_map(|point| point.ports.iter().flatten());
    statuses.filter(|status| status.error.is_none()).map(|status| (status.protocol.clone(), status.port)).collect()
}

/// Whether its status already grants all its current ports.
pub fn has_its_ports(service: &Service) -> bool {
    let held = held(service);
    !held.is_empty() && entries(service).iter().all(|entry| held.contains(&port_of(entry)))
}

/// The protocols and addresses at which nodes serve it on their loopback.
pub fn on_loopback(service: &Service) -> impl Iterator<Item = (&str, SocketAddr)> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let granted = conditions.filter(|condition| condition.type_ == LOOPBACK_CONDITION);

    granted.flat_map(|condition| condition.message.split(',')).filter_map(|entry| {
        let (address, protocol) = entry.split_once('/')?;
        Some((protocol, address.parse().ok()?))
    })
}

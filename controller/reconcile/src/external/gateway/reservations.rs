//! Reads the Services that reserve addresses of the load balancer pool for Gateways, one per Gateway and IP family.
//!
//! They are in `kube-system`, where a Gateway's author cannot write. They get no forwarding rules, so connections to
//! their addresses reach the proxy of the announcing node.

use super::super::ports::ingress_points;
use k8s_openapi::api::core::v1::Service;
use skiff_view::{Document, Key, View};
use std::net::IpAddr;

pub const NAMESPACE: &str = "kube-system";
/// The label that leaves a Service to another proxy, and its value on a reservation.
pub const PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";
pub const PROXY: &str = "skiff-gateway";

#[derive(Clone)]
pub struct Reservation<'v> {
    pub key: Key,
    pub service: &'v Service,
}

impl Reservation<'_> {
    pub fn address(&self) -> Option<IpAddr> {
        ingress_points(self.service).first()?.ip.as_ref()?.parse().ok()
    }

    /// The address that the Gateway named.
    pub fn requested(&self) -> Option<IpAddr> {
        self.service.spec.as_ref()?.load_balancer_ip.as_ref()?.parse().ok()
    }
}

pub fn key(gateway: &Document, is_ipv6: bool) -> Key {
    Key::new(NAMESPACE, skiff_objects::ingress::reservation_name(&gateway.identity.uid, is_ipv6))
}

pub fn of<'v>(view: &'v View, gateway: &Document) -> Vec<Reservation<'v>> {
    let keys = [false, true].map(|is_ipv6| key(gateway, is_ipv6));
    keys.into_iter().filter_map(|key| Some(Reservation { service: view.services.get(&key)?, key })).collect()
}

pub fn is_reservation(service: &Service) -> bool {
    let proxy = service.metadata.labels.as_ref().and_then(|labels| labels.get(PROXY_LABEL));
    service.metadata.namespace.as_deref() == Some(NAMESPACE) && proxy.is_some_and(|name| name == PROXY)
}

pub fn all(view: &View) -> impl Iterator<Item = Reservation<'_>> {
    let services = view.services.namespace(NAMESPACE).filter(|(_, service)| is_reservation(service));
    services.map(|(key, service)| Reservation { key: key.clone(), service })
}

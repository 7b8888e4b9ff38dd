//! Translates the external addresses in Service rules to the addresses that this node sees.
//!
//! Behind NAT, a packet for a node's external address arrives at its internal one. Many routers also do not forward
//! from the inside to their own external address, so the node's neighbours must use the internal one.

use skiff_network::rules::ServicePort;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Internal addresses by external address.
pub type InternalAddresses = BTreeMap<IpAddr, IpAddr>;

/// Pairs each of a node's external addresses with its internal one of that family.
pub fn pairs(internal_ips: &[IpAddr], external_ips: &[IpAddr]) -> InternalAddresses {
    let internal = |external: &IpAddr| internal_ips.iter().find(|ip| ip.is_ipv4() == external.is_ipv4()).copied();
    external_ips.iter().filter_map(|external| Some((*external, internal(external)?))).collect()
}

/// Sends the connections of the `kubernetes` Service to the internal addresses of the servers in `nearby`.
pub fn prefer_internal_endpoints(port: &mut ServicePort, nearby: &InternalAddresses) {
    for endpoint in port.inside.endpoints.iter_mut().chain(&mut port.outside.endpoints) {
        endpoint.ip = nearby.get(&endpoint.ip).copied().unwrap_or(endpoint.ip);
    }
}

/// Serves a load balancer that has this node's external address at the internal one too.
pub fn add_internal_balancer_ips(port: &mut ServicePort, own: &InternalAddresses) {
    for (external, internal) in own {
        if port.balancer_ips.contains(external) && !port.balancer_ips.contains(internal) {
            port.balancer_ips.push(*internal);
        }
    }
}

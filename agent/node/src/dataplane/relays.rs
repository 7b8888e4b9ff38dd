//! Chooses the published ports that this node's proxy accepts over IPv6. It runs in the agent, which knows the host's
//! firewall.

use crate::tables::Tables;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_ingress::Ipv6Relay;
use skiff_network::firewall::Restrictions;
use skiff_network::{Protocol, rules};
use skiff_pods::Key;
use skiff_routing::Socket;
use skiff_routing::ports::{IPV6_PORTS, IPV6_PORTS_MAX};
use std::collections::BTreeMap;

/// Each relay is a socket.
const RELAYS_MAX: usize = 1024;
const RELAYS_PER_NAMESPACE_MAX: usize = 256;

#[derive(Default)]
pub struct Relays {
    applied: Tables,
    requested: BTreeMap<Key, Vec<Request>>,
    /// `None` until the firewall has been read.
    pub restrictions: Option<Restrictions>,
}

#[derive(Debug, PartialEq)]
struct Request {
    protocol: Protocol,
    port: u16,
    pod_port: Option<u16>,
}

impl Relays {
    pub fn follow(&mut self, tables: &Tables) {
        for (key, _, service) in self.applied.desired.services.differences(&tables.desired.services) {
            match service.map(|service| requests(service)).filter(|requests| !requests.is_empty()) {
                Some(requests) => self.requested.insert(key.clone(), requests),
                None => self.requested.remove(key),
            };
        }
        self.applied.desired.services = tables.desired.services.clone();
    }

    /// `None` while that depends on a firewall which has not been read.
    pub fn chosen(&self) -> Option<Vec<Ipv6Relay>> {
        let mut relays = Vec::new();
        let mut counts = BTreeMap::<&str, usize>::new();

        for ((namespace, service), requests) in &self.requested {
            let restrictions = self.restrictions.as_ref()?;
            let count = counts.entry(namespace).or_default();

            for &Request { protocol, port, pod_port } in requests {
                let has_room = *count < RELAYS_PER_NAMESPACE_MAX && relays.len() < RELAYS_MAX;
                if has_room && !restrictions.apply_to(protocol, port, pod_port) {
                    *count += 1;
                    let socket = Socket { port, is_udp: protocol == Protocol::Udp };
                    relays.push(Ipv6Relay { namespace: namespace.clone(), service: service.clone(), socket });
                }
            }
        }
        Some(relays)
    }
}

fn requests(service: &Service) -> Vec<Request> {
    let listed = service.metadata.annotations.as_ref().and_then(|annotations| annotations.get(IPV6_PORTS));
    let Some((listed, spec)) = listed.zip(service.spec.as_ref()) else { return Vec::new() };

    // The relay hides the client's address, so it could honour neither source ranges nor the policy `Local`.
    let is_relayed = spec.type_.as_deref() == Some("LoadBalancer")
        && spec.load_balancer_class.is_none()
        && spec.load_balancer_source_ranges.as_ref().is_none_or(Vec::is_empty)
        && spec.external_traffic_policy.as_deref() != Some("Local")
        && rules::cluster_ips(service).iter().all(|ip| ip.is_ipv4());
    if !is_relayed {
        return Vec::new();
    }

    let request = |entry: &str| {
        let (port, name) = entry.trim().split_once('/')?;
        let port: u16 = port.parse().ok()?;
        let protocol = Protocol::from_name(Some(name)).filter(|protocol| *protocol != Protocol::Sctp)?;

        let is_entry = |entry: &&ServicePort| entry.port == i32::from(port) && entry.protocol.as_deref() == Some(name);
        let pod_port = match spec.ports.iter().flatten().find(is_entry)?.target_port {
            Some(IntOrString::Int(number)) => number.try_into().ok(),
            _ => None,
        };
        rules::is_granted(service, protocol, port).then_some(Request { protocol, port, pod_port })
    };
    listed.split(',').take(IPV6_PORTS_MAX).filter_map(request).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_listed_port_that_the_service_has_is_relayed() {
        for (field, value, expected) in [
            ("type", json!("LoadBalancer"), &[81][..]),
            ("type", json!("NodePort"), &[]),
            ("loadBalancerSourceRanges", json!(["192.0.2.0/24"]), &[]),
            ("externalTrafficPolicy", json!("Local"), &[]),
            ("clusterIPs", json!(["10.43.0.1", "fd00::1"]), &[]),
        ] {
            let entry = |port: u16| json!({"port": port, "protocol": "TCP"});
            let taken = json!({"port": 22, "protocol": "TCP", "error": "skiff.dev/PortTaken"});
            let mut service = json!({
                "metadata": {"annotations": {IPV6_PORTS: "22/TCP,81/TCP,81/UDP,83/TCP,odd"}},
                "spec": {"type": "LoadBalancer", "ports": [entry(22), entry(81), entry(82)]},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ports": [taken, entry(81), entry(82)]}]}},
            });
            service["spec"][field] = value;

            let found = requests(&skiff_json::from_value(service).unwrap());
            assert_eq!(Vec::from_iter(found.iter().map(|request| request.port)), expected, "{field}");
        }
    }
}

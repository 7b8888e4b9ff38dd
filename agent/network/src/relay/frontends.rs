//! Derives the user-space Service proxy's listen addresses and endpoints from the compiled Service rules ([`Program`]).

use crate::config::Protocol;
use crate::program::{ChainId, ChainRule, Program, address_and_port};
use crate::rules::Endpoint;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};

/// A protocol and address that the relay listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontend {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

/// All relay listen addresses, with their chains.
#[derive(Debug, Default)]
pub struct Frontends {
    program: Program,
    pub chains: BTreeMap<Frontend, ChainId>,
}

impl Frontends {
    /// Node ports bind to `node_ip`. `dns_ip` is skipped, because the node serves it directly.
    pub fn of(program: Program, node_ip: IpAddr, dns_ip: Option<IpAddr>) -> Frontends {
        let mut chains = BTreeMap::new();
        for (element, id) in program.claims.iter().filter_map(|(element, ids)| Some((element, ids.first()?))) {
            let Some(protocol) = id.protocol() else { continue };
            let (ip, port) = address_and_port(element);
            for line in program.chains.get(id).iter().flat_map(|body| &body.lines) {
                let ip = match line {
                    ChainRule::Host(host_ip, _) => *host_ip,
                    // A port without a listener already rejects connections.
                    ChainRule::Reject | ChainRule::Mark => continue,
                    _ => ip,
                };
                if ip.is_none() || ip != dns_ip {
                    chains.insert(Frontend { protocol, address: (ip.unwrap_or(node_ip), port).into() }, id.clone());
                }
            }
        }
        Frontends { program, chains }
    }

    /// The endpoints for a client, and whether session affinity applies.
    fn endpoints(&self, frontend: Frontend, client: IpAddr) -> Option<(&[Endpoint], bool)> {
        let lines_of = |id| self.program.chains.get(id).map(|body| body.lines.iter());
        let mut lines = lines_of(self.chains.get(&frontend)?)?;
        loop {
            match lines.next()? {
                ChainRule::Balance { endpoints, sticky } => return Some((endpoints, sticky.is_some())),
                ChainRule::Host(ip, endpoint) if ip.is_none_or(|ip| ip == frontend.address.ip()) => {
                    return Some((std::slice::from_ref(endpoint), false));
                }
                ChainRule::From(range, target) if range.contains(client) => lines = lines_of(target)?,
                // A connection to a local address has that address as its source.
                ChainRule::FromNode(target) if client == frontend.address.ip() => lines = lines_of(target)?,
                ChainRule::Host(..) | ChainRule::From(..) | ChainRule::FromNode(_) | ChainRule::Mark => {}
                ChainRule::Translate(_) | ChainRule::Drop | ChainRule::Reject => return None,
            }
        }
    }

    /// The endpoint for a new connection; `rotation` counts the frontend's connections. Affinity uses rendezvous
    /// hashing, so it survives the removal of other endpoints.
    pub fn choose(&self, frontend: Frontend, client: IpAddr, rotation: usize) -> Option<Endpoint> {
        let (endpoints, is_sticky) = self.endpoints(frontend, client)?;
        if is_sticky {
            endpoints
                .iter()
                .max_by_key(|endpoint| BuildHasherDefault::<DefaultHasher>::new().hash_one((client, endpoint)))
                .copied()
        } else {
            endpoints.get(rotation.checked_rem(endpoints.len())?).copied()
        }
    }

    /// Whether an endpoint is still valid for a client.
    pub fn allows(&self, frontend: Frontend, client: IpAddr, endpoint: Endpoint) -> bool {
        self.endpoints(frontend, client).is_some_and(|(endpoints, _)| endpoints.contains(&endpoint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{EndpointSet, PortKey, ServicePort, ServiceState};

    #[test]
    fn chooses_endpoint_by_frontend_and_client() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let single_endpoint =
            |port| EndpointSet { endpoints: vec![Endpoint { ip: ip("10.42.0.2"), port }], has_remote_endpoints: false };
        let port = ServicePort {
            cluster_ips: vec![ip("10.43.0.5"), ip("10.43.0.10")],
            balancer_ips: vec![ip("192.0.2.9")],
            allowed: Some(vec!["198.51.100.0/24".parse().unwrap()]),
            node_port: Some(30080),
            inside: single_endpoint(1),
            outside: single_endpoint(2),
            preserve_client_ip: true,
            ..ServicePort::default()
        };
        let mut state = ServiceState::default();
        let protocol = Protocol::Tcp;

        state.insert(PortKey { namespace: "d".into(), service: "s".into(), protocol, port: 80 }, port);
        let program = Program::default().next(&state, [], &["10.42.0.0/16".parse().unwrap()]);
        let frontends = Frontends::of(program, ip("192.0.2.1"), Some(ip("10.43.0.10")));

        for (address, client, expected) in [
            ("10.43.0.5:80", "10.42.1.1", Some(1)),
            ("10.43.0.10:80", "10.42.1.1", None),
            ("192.0.2.1:30080", "10.42.1.1", Some(1)),
            ("192.0.2.1:30080", "192.0.2.1", Some(1)),
            ("192.0.2.1:30080", "203.0.113.1", Some(2)),
            ("192.0.2.9:80", "198.51.100.1", Some(2)),
            ("192.0.2.9:80", "203.0.113.1", None),
        ] {
            let endpoint = frontends.choose(Frontend { protocol, address: address.parse().unwrap() }, ip(client), 7);
            assert_eq!(endpoint.map(|endpoint| endpoint.port), expected, "{client} to {address}");
        }
    }
}

//! Finds conntrack entries that contradict the Service rules.
//!
//! NAT is chosen once per flow, so a UDP sender that reuses its socket never sees a rule change. As in kube-proxy, a
//! flow is compared with the endpoints of its original destination. This also finds untranslated flows that predate the
//! port.

use crate::config::Protocol;
use crate::program::Program;
use crate::rules::Endpoint;
use skiff_netlink::Cidr;
use skiff_netlink::conntrack::Flow;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub struct StaleFlows<'a> {
    pub program: &'a Program,
    /// The program before the last change, if it is known.
    pub previous: Option<&'a Program>,
    /// The node's own addresses.
    pub local: BTreeSet<IpAddr>,
    /// The ranges into which only Skiff translates.
    pub pods: &'a [Cidr],
    pub services: Cidr,
    pub dns_ip: Option<IpAddr>,
}

impl StaleFlows<'_> {
    pub fn contains(&self, Flow { original, reply, .. }: &Flow) -> bool {
        let mut protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
        let protocol = protocols.find(|protocol| protocol.number() == original.protocol);
        let Some(protocol) = protocol.filter(|_| Some(original.destination) != self.dns_ip) else { return false };

        let ip = original.destination;
        let backend = Endpoint { ip: reply.source, port: reply.source_port };
        let destination = (ip, original.destination_port).into();
        match self.program.backends(protocol, original.source, destination, &self.local) {
            Some(endpoints) => !endpoints.contains(&backend) && !endpoints.contains(&Endpoint { port: 0, ..backend }),
            None if self.services.contains(ip) => true,
            None => {
                let was_ours =
                    |old: &Program| old.backends(protocol, original.source, destination, &self.local).is_some();
                self.previous.is_some_and(was_ours)
                    || ip != backend.ip && self.pods.iter().any(|range| range.contains(backend.ip))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::HostPort;
    use crate::rules::{EndpointSet, PortKey, ServicePort, ServiceState};
    use skiff_netlink::conntrack::Tuple;
    use std::net::SocketAddr;

    /// The Service `n` is at 10.43.0.n:53, 198.51.100.n:53 and the node port 30000 + n. The pod 10.42.0.9 has the host
    /// port 8125.
    fn program(backends: &[&str]) -> Program {
        let mut state = ServiceState::default();
        let protocol = Protocol::Udp;
        for (n, ip) in (1..).zip(backends) {
            let choice = EndpointSet {
                endpoints: vec![Endpoint { ip: ip.parse().unwrap(), port: 53 }],
                has_remote_endpoints: false,
            };
            let port = ServicePort {
                cluster_ips: vec![[10, 43, 0, n].into()],
                external_ips: vec![[198, 51, 100, n].into()],
                node_port: Some(30_000 + u16::from(n)),
                inside: choice.clone(),
                outside: choice,
                ..ServicePort::default()
            };
            state.insert(PortKey { namespace: "d".into(), service: n.to_string(), protocol, port: 53 }, port);
        }
        let ports = [HostPort { host_ip: None, host_port: 8125, container_port: 53, protocol }];

        Program::default().next(&state, [([10, 42, 0, 9].into(), &ports[..])], &["10.42.0.0/16".parse().unwrap()])
    }

    #[test]
    fn flow_is_compared_with_its_own_frontend() {
        let previous = program(&["10.42.0.2", "192.0.2.7", "192.0.2.8"]);
        let now = program(&["10.42.0.3", "10.42.0.2"]);
        assert_eq!((previous.changes(&now), now.changes(&now)), ((true, true), (false, false)));

        let stale = StaleFlows {
            program: &now,
            previous: Some(&previous),
            local: [[192, 0, 2, 1].into()].into(),
            pods: &["10.42.0.0/16".parse().unwrap()],
            services: "10.43.0.0/16".parse().unwrap(),
            dns_ip: Some([10, 43, 0, 10].into()),
        };

        let check = |to: &str, backend: &str, expected: bool| {
            let [client, to, backend] = ["10.42.0.5:999", to, backend].map(|at| at.parse::<SocketAddr>().unwrap());
            let tuple = |from: SocketAddr, to: SocketAddr| Tuple {
                source: from.ip(),
                destination: to.ip(),
                protocol: 17,
                source_port: from.port(),
                destination_port: to.port(),
            };
            let flow = Flow { original: tuple(client, to), reply: tuple(backend, client), replied: true };

            assert_eq!(stale.contains(&flow), expected, "{to} to {backend}");
        };

        check("10.43.0.1:53", "10.42.0.3:53", false);
        check("192.0.2.1:8125", "10.42.0.9:53", false);

        // The endpoint still serves another Service, or is outside the pod ranges, or its Service is gone.
        check("10.43.0.1:53", "10.42.0.2:53", true);
        check("192.0.2.1:30002", "192.0.2.7:53", true);
        check("198.51.100.3:53", "192.0.2.8:53", true);

        for untranslated in ["192.0.2.1:8125", "192.0.2.1:30001", "198.51.100.1:53", "10.43.0.77:53"] {
            check(untranslated, untranslated, true);
        }

        for foreign in ["192.0.2.2:8125", "127.0.0.1:8125", "192.0.2.1:123", "10.42.0.2:53", "10.43.0.10:53"] {
            check(foreign, foreign, false);
        }
    }
}

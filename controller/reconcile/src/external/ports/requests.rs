//! Answers whether a port that a user is about to publish is free. The nodes' own programs count here, and not in the
//! table itself, because Kubernetes lets a Service take a port from them.

use super::{Holder, Port, PortTable, on_loopback};
use crate::external::{gateway, has_address};
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The listening sockets of each node, with their protocols.
pub type Sockets = BTreeMap<String, Vec<(String, SocketAddr)>>;

pub struct Requester<'r> {
    pub namespace: &'r str,
    /// Their ports count as free.
    pub own_services: &'r BTreeSet<String>,
    /// Other users can neither publish on the nodes' loopback nor learn what listens there.
    pub is_administrator: bool,
}

#[derive(Debug, PartialEq)]
pub struct Verdict {
    pub holder: Holder,
    /// Otherwise a load balancer gets its other ports, and waits for this one.
    pub is_rejected: bool,
}

/// The table, with everything else that a new port can collide with.
pub struct Occupancy<'v> {
    table: PortTable<'v>,
    sockets: BTreeMap<Port, Vec<(&'v str, IpAddr)>>,
    loopback: BTreeMap<Port, Vec<(&'v Key, IpAddr)>>,
}

impl<'v> Occupancy<'v> {
    pub fn new(view: &'v View, of_nodes: &'v Sockets) -> Occupancy<'v> {
        let mut sockets = BTreeMap::<_, Vec<_>>::new();
        for (node, listed) in of_nodes {
            for (protocol, address) in listed {
                sockets.entry(port_at(protocol, *address)).or_default().push((node.as_str(), address.ip()));
            }
        }

        let mut loopback = BTreeMap::<_, Vec<_>>::new();
        for (key, service) in view.services.iter() {
            // A load balancer is there only while the table grants it that port.
            if service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() != Some("LoadBalancer")) {
                for (protocol, address) in on_loopback(service) {
                    loopback.entry(port_at(protocol, address)).or_default().push((key, address.ip()));
                }
            }
        }
        Occupancy { table: PortTable::new(view, gateway::ports(view)), sockets, loopback }
    }

    /// `None` if the port is free. The unspecified address stands for those of every node.
    pub fn verdict(
        &self,
        who: &Requester<'_>,
        protocol: &str,
        address: SocketAddr,
        is_in_range: bool,
    ) -> Option<Verdict> {
        let port = port_at(protocol, address);
        let ip = address.ip();
        if ip.is_loopback() && !who.is_administrator {
            return None;
        }

        let is_own = |key: &Key| key.namespace == who.namespace && who.own_services.contains(&key.name);
        let mut on_loopback = self.loopback.get(&port).into_iter().flatten().filter(|_| who.is_administrator);
        if let Some((key, _)) = on_loopback.find(|(key, held)| !is_own(key) && (ip.is_unspecified() || ip == *held)) {
            return Some(Verdict { holder: Holder::Service(Key::clone(key)), is_rejected: true });
        }

        let holder = self.table.holder(&port).filter(|holder| !matches!(holder, Holder::Service(key) if is_own(key)));
        let is_of_ingresses = self.table.ingresses.iter().any(|conflict| conflict.port == port);
        let (holder, is_rejected) = match (holder, self.listening_node(who, &port, ip)) {
            // Otherwise it could wait behind that holder, and then take the port from the program.
            (Some(Holder::Service(_) | Holder::Pods(_)), Some(node)) if !who.is_administrator && !is_of_ingresses => {
                (Holder::Program(node.into()), true)
            }
            // Only a port on all nodes has a node port to fall back on.
            (Some(holder @ Holder::Service(_)), _) => (holder, !ip.is_unspecified()),
            (None | Some(Holder::NodePorts), Some(node)) => (Holder::Program(node.into()), true),
            (Some(holder @ Holder::System(_)), Some(_)) if is_in_range => (holder, false),
            // The table keeps any user from such a port, but an administrator has always been told beforehand.
            (Some(holder), Some(_)) => (holder, who.is_administrator),
            (Some(holder), None) if ip.is_unspecified() => (holder, false),
            (_, None) => return None,
        };
        Some(Verdict { holder, is_rejected })
    }

    /// A node on which a socket would lose its connections to a port that is published at `ip`.
    fn listening_node(&self, who: &Requester<'_>, port: &Port, ip: IpAddr) -> Option<&'v str> {
        let is_published_on = |name: &str, ip: IpAddr| {
            let node = self.table.view.nodes.get(&Key::new("", name));
            ip.is_unspecified()
                || (ip == Ipv4Addr::LOCALHOST && who.is_administrator)
                || node.is_some_and(|node| has_address(node, &ip.to_string()))
        };

        let collides = |&&(node, bound): &&(&str, IpAddr)| match ip {
            _ if ip.is_unspecified() => is_published_on(node, bound),
            _ => (ip.is_loopback() || is_published_on(node, ip)) && (bound.is_unspecified() || bound == ip),
        };
        self.sockets.get(port)?.iter().find(collides).map(|(node, _)| *node)
    }
}

fn port_at(protocol: &str, address: SocketAddr) -> Port {
    (protocol.to_owned(), address.port().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::external::tests::{node, own_ingress, service};
    use crate::testing::{World, object};
    use skiff_json::json;
    use skiff_types::keys::LOOPBACK_CONDITION;

    #[test]
    fn a_new_port_is_free_withheld_or_rejected() {
        let condition = json!({"type": LOOPBACK_CONDITION, "status": "True", "reason": "Published",
            "message": "127.0.0.1:6379/TCP", "lastTransitionTime": "1970-01-01T00:00:00Z"});
        let cache = object("v1", "Service", "cache", json!({"spec": {}, "status": {"conditions": [condition]}}));
        let services = [
            service("db", 0, 5432, &["192.0.2.1"]),
            service("own", 0, 81, &["192.0.2.1"]),
            service("ahead", 0, 32, &["192.0.2.1"]),
            cache,
        ];
        let world = World::of([node(1, json!({}))].into_iter().chain(services).chain(own_ingress(json!({}))));

        let listed =
            ["0.0.0.0:32", "0.0.0.0:2222", "[::]:80", "[::]:6445", "127.0.0.1:25", "127.0.0.53:53", "192.0.2.1:32400"];
        let listed = listed.map(|address| ("TCP".to_owned(), address.parse().unwrap()));
        let sockets = Sockets::from([("n1".to_owned(), listed.into())]);
        let occupancy = Occupancy::new(&world.view, &sockets);

        // The address, and the verdicts for an administrator and for a project's credential.
        let program = "rejected: a program on the node n1";
        for (address, expected) in [
            ("0.0.0.0:8080", ["", ""]),
            ("0.0.0.0:81", ["", ""]),
            ("0.0.0.0:53", ["", ""]),
            ("0.0.0.0:2222", [program, program]),
            ("0.0.0.0:32400", [program, program]),
            ("192.0.2.1:2222", [program, program]),
            ("198.51.100.1:2222", ["", ""]),
            ("0.0.0.0:32", ["withheld: the Service d/ahead", program]),
            ("0.0.0.0:25", [program, ""]),
            ("127.0.0.1:2222", [program, ""]),
            ("0.0.0.0:22", ["withheld: SSH on the nodes"; 2]),
            ("127.0.0.1:22", ["", ""]),
            ("0.0.0.0:80", ["rejected: the cluster's Ingresses", "withheld: the cluster's Ingresses"]),
            ("0.0.0.0:6445", ["withheld: image layer sharing between nodes"; 2]),
            ("0.0.0.0:5432", ["withheld: the Service d/db"; 2]),
            ("192.0.2.1:5432", ["rejected: the Service d/db"; 2]),
            ("0.0.0.0:6379", ["rejected: the Service d/cache", ""]),
            ("127.0.0.2:6379", ["", ""]),
        ] {
            let verdicts = [true, false].map(|is_administrator| {
                let who = Requester { namespace: "d", own_services: &["own".to_owned()].into(), is_administrator };
                let verdict = occupancy.verdict(&who, "TCP", address.parse().unwrap(), true);
                verdict.map_or(String::new(), |Verdict { holder, is_rejected }| {
                    format!("{}: {holder}", if is_rejected { "rejected" } else { "withheld" })
                })
            });
            assert_eq!(verdicts, expected, "{address}");
        }
    }
}

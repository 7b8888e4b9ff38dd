//! A [`Program`] as sockets would have it: where to listen, and to which endpoint a client goes from there.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};

use crate::config::Protocol;
use crate::program::{ChainId, Line, Program, place_of};
use crate::rules::Endpoint;

/// Where clients come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Door {
    pub protocol: Protocol,
    pub at: SocketAddr,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Doors {
    program: Program,
    pub chains: BTreeMap<Door, ChainId>,
}

impl Doors {
    /// Ports of the node are at `node_ip`; nothing is at `dns_ip`, where the node itself answers.
    pub fn of(program: Program, node_ip: IpAddr, dns_ip: Option<IpAddr>) -> Doors {
        let mut chains = BTreeMap::new();
        for (element, id) in program.claims.iter().filter_map(|(element, ids)| Some((element, ids.first()?))) {
            let (ip, port) = place_of(element);
            for line in program.chains.get(id).iter().flat_map(|body| &body.lines) {
                let ip = match line {
                    Line::Host(own, _) => *own,
                    // A port at which nobody listens refuses.
                    Line::Refuse | Line::Mark => continue,
                    _ => ip,
                };
                if ip.is_none() || ip != dns_ip {
                    chains
                        .insert(Door { protocol: id.protocol(), at: (ip.unwrap_or(node_ip), port).into() }, id.clone());
                }
            }
        }
        Doors { program, chains }
    }

    /// Where a client may go, and whether it should always be the same one of these.
    fn endpoints(&self, door: Door, client: IpAddr) -> Option<(&[Endpoint], bool)> {
        let lines_of = |id| self.program.chains.get(id).map(|body| body.lines.iter());
        let mut lines = lines_of(self.chains.get(&door)?)?;
        loop {
            match lines.next()? {
                Line::Balance { endpoints, sticky } => return Some((endpoints, sticky.is_some())),
                Line::Host(ip, to) if ip.is_none_or(|ip| ip == door.at.ip()) => {
                    return Some((std::slice::from_ref(to), false));
                }
                Line::From(range, other) if range.contains(client) => lines = lines_of(other)?,
                Line::Host(..) | Line::From(..) | Line::Mark => {}
                Line::Drop | Line::Refuse => return None,
            }
        }
    }

    /// The endpoint for the `turn`th connection at a door. A sticky client keeps its own when others go.
    pub fn choose(&self, door: Door, client: IpAddr, turn: usize) -> Option<Endpoint> {
        let (all, is_sticky) = self.endpoints(door, client)?;
        match is_sticky {
            true => {
                all.iter().max_by_key(|to| BuildHasherDefault::<DefaultHasher>::new().hash_one((client, to))).copied()
            }
            false => all.get(turn.checked_rem(all.len())?).copied(),
        }
    }

    /// Whether a client may go on sending to an endpoint.
    pub fn leads(&self, door: Door, client: IpAddr, to: Endpoint) -> bool {
        self.endpoints(door, client).is_some_and(|(all, _)| all.contains(&to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{Choice, PortKey, ServicePort, ServiceState};

    #[test]
    fn who_goes_where() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let only = |port| Choice { endpoints: vec![Endpoint { ip: ip("10.42.0.2"), port }], elsewhere: false };
        let port = ServicePort {
            cluster_ips: vec![ip("10.43.0.5"), ip("10.43.0.10")],
            balancer_ips: vec![ip("192.0.2.9")],
            allowed: Some(vec!["198.51.100.0/24".parse().unwrap()]),
            node_port: Some(30080),
            inside: only(1),
            outside: only(2),
            keep_client: true,
            ..ServicePort::default()
        };
        let (mut state, protocol) = (ServiceState::default(), Protocol::Tcp);
        state.insert(PortKey { namespace: "d".into(), service: "s".into(), protocol, port: 80 }, port);
        let program = Program::default().next(&state, [], &["10.42.0.0/16".parse().unwrap()]);
        let doors = Doors::of(program, ip("192.0.2.1"), Some(ip("10.43.0.10")));
        let check = |at: &str, client: &str, expect: Option<u16>| {
            let to = doors.choose(Door { protocol, at: at.parse().unwrap() }, ip(client), 7);
            assert_eq!(to.map(|to| to.port), expect, "{client} to {at}");
        };
        check("10.43.0.5:80", "10.42.1.1", Some(1));
        check("10.43.0.10:80", "10.42.1.1", None);
        check("192.0.2.1:30080", "10.42.1.1", Some(1));
        check("192.0.2.1:30080", "203.0.113.1", Some(2));
        check("192.0.2.9:80", "198.51.100.1", Some(2));
        check("192.0.2.9:80", "203.0.113.1", None);
    }
}

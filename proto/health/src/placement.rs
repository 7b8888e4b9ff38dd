//! Where a node is in the network, and what that says about a path to it that does not work.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The response header in which a server tells a node the source address of its heartbeats.
pub const SOURCE_HEADER: &str = "skiff-source-address";

/// What a node knows about its place.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    pub uses_wireguard: bool,
    /// The UDP port of its overlay. `None` if it only uses direct routes.
    pub overlay_port: Option<u16>,
    /// It has a `--node-external-ip`.
    pub has_external_ip: bool,
    /// The address from which a server receives its connections, if the node does not have that address.
    pub seen_as: Option<IpAddr>,
    /// The address at which it reaches the servers, if it reaches none at an address of a node.
    pub servers_seen_as: Option<IpAddr>,
    /// The nodes to which its own tunnel works. It checks them only if NAT may separate the cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tunnels: BTreeSet<String>,
}

/// One end of a broken path.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    pub name: &'a str,
    pub is_server: bool,
    /// COMPAT(0.3): those agents omit it.
    pub placement: Option<&'a Placement>,
}

/// Why the pods of two nodes do not reach each other.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cause<'a> {
    /// Only one of them uses WireGuard.
    MixedOverlays,
    /// This node is behind NAT, which only WireGuard crosses.
    Nat { node: &'a str, address: IpAddr },
    /// Their traffic goes through this node, which both reach.
    Relay { node: &'a str },
    /// Both are behind NAT, and neither has named an address at which it can be reached.
    NoReachableAddress,
    /// Nothing else explains it. The port is that of the overlay.
    Firewall { port: Option<u16> },
}

impl<'a> End<'a> {
    /// The translated address of this end, as its connections or those of the other end show it.
    fn translated(&self, other: &End<'_>) -> Option<IpAddr> {
        let dialed = other.placement.and_then(|other| other.servers_seen_as).filter(|_| self.is_server);
        self.placement.and_then(|own| own.seen_as).or(dialed)
    }

    /// The node that carries the traffic to `other`, if the two have no tunnel of their own.
    fn relay(&self, other: &End<'a>) -> Option<&'a str> {
        let own = &self.placement?.tunnels;
        let theirs = &other.placement?.tunnels;
        let is_direct = own.contains(other.name) && theirs.contains(self.name);

        own.intersection(theirs).next().map(String::as_str).filter(|_| !is_direct)
    }

    /// The cause of a broken path from this node to `other`.
    pub fn cause(&self, other: &End<'a>) -> Cause<'a> {
        let placements = || self.placement.into_iter().chain(other.placement);
        let uses_wireguard = placements().any(|placement| placement.uses_wireguard);
        if uses_wireguard && placements().any(|placement| !placement.uses_wireguard) {
            return Cause::MixedOverlays;
        }
        if let Some(node) = self.relay(other) {
            return Cause::Relay { node };
        }

        let ends = [(self, self.translated(other)), (other, other.translated(self))];
        let is_hidden = |(end, address): &(&End<'_>, Option<IpAddr>)| {
            address.is_some() && !end.placement.is_some_and(|placement| placement.has_external_ip)
        };
        // Nodes behind one router are on one network.
        let is_one_site = ends[0].1 == ends[1].1;

        match ends.iter().find_map(|(end, address)| Some((end.name, (*address)?))) {
            Some((node, address)) if !uses_wireguard && !is_one_site => Cause::Nat { node, address },
            _ if ends.iter().all(is_hidden) && !is_one_site => Cause::NoReachableAddress,
            _ => Cause::Firewall { port: placements().find_map(|placement| placement.overlay_port) },
        }
    }
}

impl Cause<'_> {
    /// Whether a firewall is the likely cause, which probes of the path can describe better.
    pub fn is_firewall(&self) -> bool {
        matches!(self, Cause::Firewall { .. })
    }

    pub fn description(&self) -> String {
        match self {
            Cause::MixedOverlays => "only some of the nodes use WireGuard".into(),
            Cause::Nat { node, address } => format!("{node} is behind NAT, and appears as {address}"),
            Cause::Relay { node } => format!("both nodes reach their relay {node}, but no packet gets through it"),
            Cause::NoReachableAddress => {
                "the nodes are behind NAT, and none has an address that the others reach".into()
            }
            Cause::Firewall { .. } => "the machines run, but their pod addresses do not respond".into(),
        }
    }

    pub fn next_step(&self) -> String {
        match self {
            Cause::MixedOverlays => "give every node the same --overlay".into(),
            Cause::Nat { .. } => "start every node with `--overlay wireguard`, which crosses NAT".into(),
            Cause::Relay { node } => format!("let the firewall of {node} forward packets between pod addresses"),
            Cause::NoReachableAddress => {
                "give a node its public address with `--node-external-ip`, or add a node that has one; both must \
                 reach it on 51830/udp"
                    .into()
            }
            Cause::Firewall { port: Some(port) } => format!(
                "allow UDP port {port} in the firewalls between the machines, and run `skiff doctor`, which tests each \
                 path"
            ),
            Cause::Firewall { port: None } => {
                "run `skiff doctor`, which tests each path, and check the firewalls and routes between them".into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_told_apart() {
        // Each side is a list of words. `natN` has the translated address N, `>N` has a tunnel to the node N, and
        // `old` reports nothing.
        let placement = |words: &str| {
            let address = |last| words.contains(&format!("nat{last}")).then_some(IpAddr::from([192, 0, 2, last]));
            (words != "old").then(|| Placement {
                uses_wireguard: words.contains("wg"),
                overlay_port: Some(if words.contains("wg") { 51830 } else { 4789 }),
                has_external_ip: words.contains("external"),
                seen_as: address(1).or(address(2)),
                servers_seen_as: words.contains("dials").then_some(IpAddr::from([192, 0, 2, 9])),
                tunnels: words.split(' ').filter_map(|word| word.strip_prefix('>')).map(String::from).collect(),
            })
        };

        for (agent, other, expected) in [
            ("", "server", "UDP port 4789"),
            ("wg", "wg server", "UDP port 51830"),
            ("old", "old", "firewalls and routes"),
            ("wg", "server", "same --overlay"),
            (
                "nat1",
                "server",
                "a is behind NAT, and appears as 192.0.2.1: start every node with `--overlay wireguard`",
            ),
            ("nat1", "old", "a is behind NAT"),
            ("", "nat1 external", "b is behind NAT"),
            ("dials", "server", "b is behind NAT, and appears as 192.0.2.9"),
            ("dials", "", "UDP port 4789"),
            ("nat1", "nat1", "UDP port 4789"),
            ("wg nat1", "wg server", "UDP port 51830"),
            ("wg nat1 dials", "wg server", "--node-external-ip"),
            ("wg nat1", "wg nat2", "--node-external-ip"),
            ("wg nat1", "wg nat2 external", "UDP port 51830"),
            ("wg nat1 >c >d >e", "wg nat2 >d >e", "their relay d"),
            ("wg nat1 >c", "wg nat2 >d", "--node-external-ip"),
            ("wg nat1 >b >c", "wg server >a >c", "UDP port 51830"),
        ] {
            let placements = [agent, other].map(placement);
            let a = End { name: "a", is_server: false, placement: placements[0].as_ref() };
            let b = End { name: "b", is_server: other.contains("server"), placement: placements[1].as_ref() };

            let cause = a.cause(&b);
            let text = format!("{}: {}", cause.description(), cause.next_step());
            assert!(text.contains(expected), "{agent} to {other}: {text}");
        }
    }
}

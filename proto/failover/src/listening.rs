//! The ports on which a pod without a readiness probe listens, as its node reports them.
//!
//! Such a pod is Ready as soon as its containers run. `skiff_reconcile::serving` uses its ports to decide when it can
//! take the place of another pod.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The pod condition whose message is the [`PortSet`] that other machines can connect to. A pod has it before it is
/// Ready, so its absence means that the ports are unknown. COMPAT(0.4): those agents never set it.
pub const LISTENING: &str = "skiff.dev/Listening";
/// Annotation of a pod or a Compose service's Deployment. With `false`, a Ready pod serves whatever its ports.
pub const AWAIT_PORTS: &str = "skiff.dev/await-ports";
/// Annotation of a Compose service's ReplicaSet: the [`PortSet`] of the version that has last served.
pub const EXPECTED_PORTS: &str = "skiff.dev/expected-ports";

/// Bounds what a pod's sockets cost the control plane.
const PORTS_MAX: usize = 64;
/// The start of Linux's default `ip_local_port_range`.
const EPHEMERAL_MIN: u16 = 32768;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub is_udp: bool,
    pub number: u16,
}

impl Port {
    /// `None` for SCTP, which nodes do not measure, and for an invalid number.
    pub fn new(protocol: &str, number: i32) -> Option<Port> {
        let number = u16::try_from(number).ok()?;
        matches!(protocol, "TCP" | "UDP").then_some(Port { is_udp: protocol == "UDP", number })
    }

    /// Whether the kernel may have chosen the number.
    pub fn is_ephemeral(self) -> bool {
        self.number >= EPHEMERAL_MIN
    }

    /// The UDP socket of a client, such as a DNS resolver, looks like that of a server.
    pub fn may_be_client(self) -> bool {
        self.is_udp && self.is_ephemeral()
    }
}

/// At most 64 ports, written as `80/TCP,53/UDP`. Of more, it has the lowest, and TCP before UDP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct PortSet(Box<[Port]>);

impl PortSet {
    /// Skips invalid entries.
    pub fn parse(text: &str) -> PortSet {
        let entries = text.split(',').take(PORTS_MAX).filter_map(|entry| entry.split_once('/'));
        entries.filter_map(|(number, protocol)| Port::new(protocol, number.parse().ok()?)).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = Port> + '_ {
        self.0.iter().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, port: Port) -> bool {
        self.0.binary_search(&port).is_ok()
    }

    /// Whether the port is absent, and not merely beyond the end of a full set.
    pub fn lacks(&self, port: Port) -> bool {
        !self.contains(port) && self.0.get(PORTS_MAX - 1).is_none_or(|last| port < *last)
    }
}

impl FromIterator<Port> for PortSet {
    fn from_iter<I: IntoIterator<Item = Port>>(ports: I) -> PortSet {
        PortSet(BTreeSet::from_iter(ports).into_iter().take(PORTS_MAX).collect())
    }
}

impl fmt::Display for PortSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Port { is_udp, number }) in self.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{number}/{}", if is_udp { "UDP" } else { "TCP" })?;
        }
        Ok(())
    }
}

impl From<String> for PortSet {
    fn from(text: String) -> PortSet {
        PortSet::parse(&text)
    }
}

impl From<PortSet> for String {
    fn from(ports: PortSet) -> String {
        ports.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_sorts_and_skips_invalid_entries() {
        for (text, expected) in [
            ("", ""),
            ("53/UDP,443/TCP,80/TCP,80/TCP", "80/TCP,443/TCP,53/UDP"),
            ("80,x/TCP,70000/TCP,-1/TCP,9/SCTP,81/TCP", "81/TCP"),
        ] {
            assert_eq!(PortSet::parse(text).to_string(), expected);
        }
    }

    #[test]
    fn a_full_set_lacks_no_port_beyond_its_end() {
        let tcp = |number| Port { is_udp: false, number };
        let ports: PortSet = (100..1000).map(tcp).collect();

        assert_eq!(ports.iter().count(), PORTS_MAX);
        assert_eq!([99, 100, 999].map(|number| ports.lacks(tcp(number))), [true, false, false]);
    }
}

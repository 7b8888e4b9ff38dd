//! What a node's network is told.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use skiff_netlink::Cidr;

/// A node's network.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name, as endpoints carry it.
    pub node: String,
    /// One for each family that pods have; a pod's first address is of the first.
    pub ranges: Vec<Ranges>,
    /// The addresses by which other nodes reach this one, at most one of each family; devices here must hold them. The overlay runs between the first ones.
    pub node_ips: Vec<IpAddr>,
    /// Bytes; none: the uplink's, less the overlay's headers.
    pub mtu: Option<u32>,
    /// The cluster DNS address, put on the node's loopback so that its pods' questions are answered here, without translation.
    pub dns_ip: Option<IpAddr>,
    /// Where the little that the kernel does not remember is kept.
    pub state_dir: PathBuf,
    pub overlay: Overlay,
    /// The cluster's ranges of pods, of both families, beside those of which this node has its share.
    pub further: Vec<Cidr>,
    /// Pods' links are made by [`crate::cni`], and so are none that policies could be held at.
    pub plugins: bool,
}

impl Config {
    /// All pods' addresses in one family; never none.
    pub(crate) fn cluster(&self, Ranges { cluster, .. }: Ranges) -> Vec<Cidr> {
        let further = self.further.iter().filter(|range| **range != cluster && range.is_of_family(cluster.base()));
        [cluster].into_iter().chain(further.copied()).collect()
    }
}

/// The addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ranges {
    /// This node's share of the pod addresses: four of them at least.
    pub pods: Cidr,
    /// Of which that is a share; traffic from a pod to anything outside it and [`Config::further`] is masqueraded.
    pub cluster: Cidr,
    pub services: Cidr,
}

/// The address that a node itself has among its pods'. It answers there, and is known by it in a family of which it has no other.
pub fn inner_address(pods: Cidr) -> IpAddr {
    pods.nth(1).unwrap_or(pods.base())
}

/// What a pod wants of its wire.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wishes {
    pub host_ports: Vec<HostPort>,
    /// The most that it receives, in bits a second.
    pub ingress_bandwidth: Option<u64>,
    /// The most that it sends.
    pub egress_bandwidth: Option<u64>,
}

/// How packets get to pods of other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlay {
    /// A plain route to nodes on the same link, VXLAN to others.
    #[default]
    Auto,
    /// Plain routes only: the network between the nodes knows pods' subnets.
    Direct,
    /// VXLAN always.
    Vxlan,
    /// WireGuard always, and nothing beside it.
    Wireguard,
    /// Somebody else leads them there: a CNI plugin.
    None,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub node_ips: Vec<IpAddr>,
    pub pod_cidrs: Vec<Cidr>,
    /// Its public key for WireGuard, where it has shown one to be its own.
    pub key: Option<skiff_netlink::wireguard::Key>,
}

/// What a service port speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl Protocol {
    /// From a Kubernetes object, where nothing means TCP.
    pub fn named(name: Option<&str>) -> Option<Protocol> {
        match name {
            None | Some("TCP" | "") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some("SCTP") => Some(Protocol::Sctp),
            Some(_) => None,
        }
    }

    /// Its number in an IP header.
    pub fn number(self) -> u8 {
        self as u8
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// A port of the node that leads to a port of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPort {
    /// None: every address of the node.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: Protocol,
}

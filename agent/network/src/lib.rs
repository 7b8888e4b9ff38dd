//! The pod network and the service rules of one node, all by netlink.
//!
//! - [`Network`] is the node's whole network: it attaches pods, knows the way to the other nodes, and programs services.
//! - [`rules::ports`] decides, from a watched Service and its EndpointSlices, what the node should do with traffic to it. Pure.
//! - [`program`] turns that into nftables chains and map elements, [`change`] two such values into the smallest batch between them. Pure.
//! - [`policies`] holds pods to their NetworkPolicies, in a table of its own.
//! - `stale_flows` finds conntrack entries that contradict a program; `loopback` serves host ports on loopback addresses.
//! - `relay` carries out the same program where the kernel has no nftables.
//! - `stack` is all of that for one family of addresses: a node has one or two. [`probe`] tries the ways to other nodes.
//! - [`encrypted`] is WireGuard between nodes; [`cni`] has plugins make pods' links.
//! - `repair` restores what other programs change in the kernel; [`firewall`] lets cluster traffic through the host's firewall.
//! - `saved` copies the tables to disk, for a restart without a server.
//! - `fallback` moves a peer to VXLAN when the network drops pod addresses; [`pod_probe`] tests the network from inside a temporary pod.
//! - [`lease`] hands out pod addresses; [`peers`] decides routes. Pure.
//!
//! How a packet goes: a pod has one /32 (or /128) address and a default route to a link-local gateway that is only a static neighbour entry; the node has a
//! /32 route to each pod. No bridge and no ARP take part. A connection's first packet passes chain `services`, where one map lookup finds its
//! service port and another an endpoint, whatever the number of services; conntrack does the rest.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod announce;
pub mod change;
pub mod cni;
mod config;
pub mod dns_redirect;
pub mod encrypted;
mod fallback;
pub mod firewall;
mod host_ports;
pub mod layout;
pub mod lease;
mod loopback;
mod network;
mod observed;
mod parameters;
pub mod peers;
pub mod pod_probe;
mod pods;
pub mod policies;
pub mod preflight;
pub mod probe;
pub mod program;
mod ranges;
mod relay;
mod repair;
mod routing;
pub mod rules;
mod saved;
mod stack;
mod stale_flows;

pub use announce::ANNOUNCE_EVERY;
pub use config::{Config, HostPort, Overlay, Peer, Protocol, Ranges, Wishes};
pub use network::{Network, Pod};
pub use ranges::{check_ranges, is_taken};
pub use rules::{Protected, ServiceState};
pub use skiff_netlink::Cidr;

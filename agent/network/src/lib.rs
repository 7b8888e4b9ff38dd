//! Pod networking and Service rules for one node, programmed over netlink.
//!
//! - [`Network`] is the entry point: it attaches pods, routes to other nodes and programs Services.
//! - [`rules::ports`] derives the forwarding rules from a Service and its EndpointSlices. Pure.
//! - [`all_ports`] does the same for the addresses of Compose services, which have no list of ports. Pure.
//! - [`program`] compiles them to nftables chains and map elements, and [`change`] computes the minimal batch between
//!   two programs. Pure.
//! - [`policies`] enforces NetworkPolicies in a separate table.
//! - `stale_flows` finds conntrack entries that contradict a program; `loopback` serves host ports on loopback
//!   addresses.
//! - `relay` implements the same program in user space on kernels without nftables.
//! - `stack` combines all of this for one IP family; a node has one or two. [`probe`] tests node-to-node paths.
//! - [`encrypted`] sets up WireGuard between nodes, and [`tunnels`] keeps it working across NAT. `switch` turns it
//!   on and off while pods run.
//! - [`cni`] delegates pod links to CNI plugins.
//! - `repair` restores kernel state that other programs change; [`firewall`] lets cluster traffic through the host's
//!   firewall, and applies its denials to published ports.
//! - `members` closes the tunnel, the cluster's ranges and Ceph's ports to machines that are no nodes.
//! - `saved` copies the tables to disk, for a restart without a server.
//! - `fallback` moves a peer to VXLAN when the network drops pod addresses; [`pod_probe`] tests the network from inside
//!   a temporary pod.
//! - [`virtual_ip`] assigns the address that follows the cluster's servers.
//! - [`remove_node`] deletes all of it when Skiff is uninstalled.
//! - [`ipam`] allocates pod addresses; [`peers`] computes routes. Pure.
//!
//! Packet path: a pod has one /32 (or /128) address and a default route to a link-local gateway, which is only a static
//! neighbour entry. The node has a /32 route to each pod, with no bridge and no ARP. A connection's first packet passes
//! through the `services` chain, where one map lookup finds the Service port and another an endpoint, regardless of the
//! number of Services. Conntrack handles the rest.
//!
//! # Invariants
//!
//! - A pod's link carries no traffic until its NetworkPolicies are in force, so a new pod is never unprotected.
//! - The VXLAN device is created only after the table that limits it to members, because it accepts any sender.
//! - With WireGuard, no pod packet for another node leaves the host unencrypted. A missing route would fall back to the
//!   default route, so a separate table drops such packets, even while the agent is down.
//! - A node accepts a peer's pod addresses from a relay only if it and that peer both report a tunnel to the relay, and
//!   have none to each other. No report of a third node can therefore claim them.
//! - One object costs a bounded number of rules, because all tenants share the node's tables. Past the limit only that
//!   object fails, and a NetworkPolicy fails closed.
//! - There is no bridge, because its netfilter behaviour differs between kernels.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod all_ports;
mod announce;
pub mod change;
mod cleanup;
pub mod cni;
mod config;
pub mod connections;
pub mod dns_redirect;
pub mod encrypted;
mod fallback;
pub mod firewall;
mod host_ports;
mod intervals;
pub mod ipam;
pub mod layout;
pub mod listeners;
mod loopback;
mod members;
mod neighbours;
mod network;
mod observed;
pub mod peers;
pub mod pod_probe;
mod pods;
pub mod policies;
mod policy_routing;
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
mod switch;
mod sysctl;
pub mod tunnels;
mod values;
pub mod virtual_ip;
mod worker;

pub use announce::ANNOUNCE_INTERVAL;
pub use cleanup::{remove_node, remove_pod_ranges};
pub use config::{Config, HostPort, Overlay, Peer, PodNetworkOptions, Protocol, Ranges, inner_address};
pub use loopback::add_docker_resolver;
pub use members::StorageRole;
pub use network::{AttachedPod, Network};
pub use ranges::{check_ranges, has_other_network};
pub use rules::{ProtectedAddresses, ServiceState};
pub use skiff_netlink::Cidr;
pub use worker::Worker;

//! The node agent (`skiff agent`). It connects to the servers, runs the assigned pods, and reconciles the node's
//! network and DNS.
//!
//! ```text
//!   link (one state stream to a server)  ->  tables  ->  pods      (containers)
//!                                              |----->  network   (routes, service rules, policies)
//!                                              \----->  dataplane (DNS and Ingress, in a separate process)
//!   pod reports -> link -> server            applied rules -> heartbeats -> every server
//! ```
//!
//! The pods and the data plane process outlive the agent: a restarted agent adopts them before any server responds.
//! `wiring` lists everything that runs.
//!
//! # Invariants
//!
//! - A node takes pods, calls and fencing leases only from the cluster whose ID it has stored. A restored cluster has
//!   the same CA as the original, and would stop every pod that it does not know.
//! - A node acknowledges a revision only after the data plane has applied it, because the servers take that as proof
//!   that the node sends no more requests to a removed endpoint.
//! - A connection that a node opens for a tenant passes one destination filter, with that namespace's rights. The
//!   kernel sees the node as the source, so NetworkPolicies would not apply. See
//!   `docs/decisions/0050-work-for-tenants.md`.
//! - In a cluster with a virtual IP, the nodes of servers probe other nodes and avoid the endpoints of dead ones.
//!   Without a quorum there is no leader to withdraw those endpoints.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod admin;
pub mod cluster_pin;
mod cni;
mod context;
pub mod dataplane;
mod dead_nodes;
mod derived;
mod destinations;
mod devices;
pub mod diagnostics;
mod dns;
mod encryption;
mod enrol;
mod flags_check;
mod health;
pub mod identity;
mod images;
mod ingress_args;
mod isolation;
mod isolation_facts;
mod kubelet;
mod link;
mod machine;
mod metrics;
mod mirror;
pub mod network_args;
mod node_state;
mod options;
mod peers;
mod pod_manager;
mod pod_range;
mod policy_revision;
pub mod pressure_args;
mod probes;
mod removed;
mod requests;
pub mod settings;
pub mod shutdown;
mod statics;
mod storage;
mod streams;
mod tables;
mod volumes;
mod wiring;

pub use options::Options;
pub use wiring::run;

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
//! - Heartbeats, Service rules and the data plane's state do not wait for the disk. Otherwise a node with a busy disk
//!   would count as lost, and go on sending requests to pods that are gone.
//! - A connection that a node opens for a tenant passes one destination filter, with that namespace's rights. The
//!   kernel sees the node as the source, so NetworkPolicies would not apply. See
//!   `docs/decisions/0050-work-for-tenants.md`.
//! - In a cluster with a virtual IP, the nodes of servers probe other nodes and avoid the endpoints of dead ones.
//!   Without a quorum there is no leader to withdraw those endpoints.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod admin;
mod builds;
mod context;
pub mod dataplane;
pub mod diagnostics;
pub mod flags;
mod health;
mod history;
mod kubelet;
mod link;
mod machine;
pub mod membership;
mod metrics;
mod network;
mod node_state;
pub mod pods;
mod requests;
mod serve;
mod tables;
mod wiring;

pub use flags::options::Options;
pub use network::derived::DerivedNetworkState;
pub use tables::Tables;
pub use wiring::run;

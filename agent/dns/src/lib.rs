//! Cluster DNS, answered on each node from watched state.
//!
//! Every node has the cluster DNS address on its own loopback, so a pod's question never leaves the node, passes no translation
//! (the cause of five-second stalls elsewhere), and is answered from memory.
//!
//! - [`zone::Zone`] is what the cluster's names mean, built from Services and EndpointSlices. Pure.
//! - [`answer::answer`] turns a question into an answer or into "ask upstream". Pure.
//! - [`Server`] listens on UDP and TCP; for all other names `resolver` chooses whom [`upstream`] asks, and `cache` keeps what they said.
//!
//! Names follow the Kubernetes DNS-Based Service Discovery specification, version 1.1.0.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod answer;
mod cache;
mod datagrams;
mod repeated;
mod resolver;
mod server;
mod service;
pub mod upstream;
pub mod zone;

pub use resolver::Upstream;
pub use server::Server;
pub use upstream::host_upstreams;
pub use zone::Zone;

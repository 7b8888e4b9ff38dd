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

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod admin;
mod context;
pub mod dataplane;
pub mod diagnostics;
pub mod flags;
mod health;
mod kubelet;
mod link;
mod machine;
pub mod membership;
mod metrics;
mod network;
mod node_state;
pub mod pods;
mod requests;
mod tables;
mod wiring;

pub use flags::options::Options;
pub use wiring::run;

//! The agents' side of the control plane: what each node should run and know goes down one stream, what became of it comes up.
//!
//! ```text
//!   view -> board (one interest: what concerns each node) -> session -> agent
//!   agent -> session -> NodeApi (the API)         agent -> beats -> liveness (who is lost), acknowledgements
//!   API server -> calls -> agent opens a stream back (logs, exec, port-forward)
//! ```
//!
//! Agents send heartbeats and take calls from every server, so that whichever leads has heard them all along; the state stream is with one.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod beats;
mod board;
mod calls;
mod interest;
mod node_api;
mod renewals;
mod service;
mod session;
mod usage;
pub mod ways;

pub use beats::{Beats, Detector, Hearing};
pub use board::Board;
pub use calls::{CallError, CallStream, Calls};
pub use interest::Whole;
pub use node_api::{NodeApi, NodeApiError, Welcome};
pub use renewals::Renewals;
pub use service::{FleetService, Leave, NodeName, Trusted};
pub use session::{Sessions, removed};
pub use usage::Figures;

//! The history of failovers, rollouts and leader changes. This crate does no I/O and reads no clock.
//!
//! ```text
//!   view changes, node liveness -> Recorder (on the leader) -> writes -> store -> any server -> Report
//! ```
//!
//! Times are Unix milliseconds at which the leader observed a change, because API timestamps have only seconds. A step
//! that no leader observed has no time.
//!
//! | module | content |
//! |---|---|
//! | `recorder` | opens, ends and evicts incidents, and batches their writes |
//! | `tracker` | follows the pods and endpoints of one workload |
//! | `rollouts` | the rollout state of Deployments, StatefulSets and DaemonSets |
//! | `traffic` | Ingress rates around an incident |
//!
//! # Invariants
//!
//! - The history is bounded, because it is in the store, which every server holds in memory.
//! - No decision reads the history, because a leader's death loses the steps that it had not stored.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod recorder;
mod rollouts;
#[cfg(test)]
mod tests;
mod tracker;
mod traffic;

pub use recorder::{Election, Observation, Recorder, Write};
pub use traffic::{IncidentTraffic, TrafficSource};

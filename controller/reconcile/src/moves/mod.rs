//! Planned moves of pods, for drains, shutdowns and rebalancing (`docs/decisions/0060-replacement-first.md`).
//!
//! A pod is asked to move with an annotation ([`skiff_failover::pod_moves`]). The ReplicaSet controller starts the
//! spare of a pod that may run twice, and the `moves` controller handles all other pods.

mod controller;
mod departure;
pub mod files;
pub mod ledger;
pub mod pull;
pub mod request;
#[cfg(test)]
mod tests;

pub(crate) use controller::Moves;
pub(crate) use departure::may_run_twice;
pub use departure::{Departure, Workload, departure, destinations, share_a_volume, tolerates_cordon};

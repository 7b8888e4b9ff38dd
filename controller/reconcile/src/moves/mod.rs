//! Planned moves of pods, for drains, shutdowns and rebalancing (`docs/decisions/0060-replacement-first.md`).
//!
//! A pod is asked to move with an annotation ([`skiff_types::pod_moves`]). The ReplicaSet controller starts the spare
//! of a pod that may run twice, and the `moves` controller handles all other pods.

mod controller;
mod departure;
mod drain;
mod pull;
pub(crate) mod request;
#[cfg(test)]
mod tests;

pub(crate) use controller::Moves;
pub use departure::{Departure, departure, departure_for_reboot};
pub(crate) use departure::{destinations, may_run_twice};
pub use drain::{Drain, DrainStep, Immovable, Note};
pub use request::rebalance_patch;

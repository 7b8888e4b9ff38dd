//! Decisions about deploys, which the CLI and the servers share. They read full objects, since the CLI has no view.

pub mod cause;
pub mod edits;
mod monitor;
mod ownership;
mod problems;
pub mod reload;
pub mod rollback;
mod rollout;
#[cfg(test)]
mod tests;

pub use monitor::Monitor;
pub use problems::Problem;
pub use rollout::{Goal, Rollout, is_workload, revision_resource};

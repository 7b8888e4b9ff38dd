//! Infrastructure that the server and the agent share as long-running processes: start-up and restart, the task
//! runner, logging, connection limits, metrics and upgrades.
//!
//! # Invariants
//!
//! - A new binary runs on trial beside the installed one, which it replaces only once it is healthy. A binary that
//!   crashes or never connects cannot receive a command to roll back, so any restart before that point is a rollback.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod address;
pub mod clock;
pub mod debug;
pub mod errors;
pub mod limiter;
pub mod log;
pub mod memory;
pub mod metrics;
mod moved_targets;
pub mod polling;
pub mod process;
pub mod recorded;
pub mod supervise;
pub mod tasks;
pub mod upgrade;

//! Small helpers that clients, servers and nodes share.
//!
//! The crate compiles on Linux and macOS. Nearly every other crate depends on it, so it has no async runtime.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod atomic;
pub mod escape;
pub mod mountinfo;
pub mod path;
pub mod process;
pub mod quorum;
pub mod redact;
pub mod reports;
pub mod signal;
pub mod text;
pub mod version;

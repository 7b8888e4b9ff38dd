//! Replicated storage on Ceph: what the CLI, the servers and the nodes exchange, and the two fencing protocols.
//!
//! [`writer`] protects a volume's data and uses no clock. [`lease`] stops a pod before its replacement starts. Both are
//! written against [`records::Records`], so the simulator runs them unchanged. See docs/decisions/0048 and 0049.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod lease;
pub mod observed;
pub mod records;
pub mod request;
pub mod spec;
pub mod status;
pub mod writer;

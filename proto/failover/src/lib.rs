//! The annotations and conditions with which servers and nodes suspect, fence and replace pods
//! (`docs/reference/failover.md`).

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod cut_off;
pub mod fencing;
pub mod listening;
pub mod original;
pub mod pod_moves;
pub mod suspicion;

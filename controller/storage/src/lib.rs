//! The decisions about replicated storage, as functions of its spec and of what Ceph and the nodes report.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod blocked;
pub mod drain;
pub mod edit;
pub mod faults;
pub mod peering;
pub mod plan;
pub mod status;
#[cfg(test)]
mod tests;
mod upkeep;
mod world;

pub use world::World;

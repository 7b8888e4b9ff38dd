//! What servers and nodes share around their image stores: transfers between them, and the flags for registries.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod chunks;
pub mod registries;
pub mod transfer;

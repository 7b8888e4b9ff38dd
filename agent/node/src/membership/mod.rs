//! How a node joins its cluster, proves who it is, and reacts to its removal.

pub mod cluster_pin;
pub(crate) mod enrol;
pub mod identity;
pub(crate) mod removed;

//! The standalone containers of this machine, and their network.

pub mod host;
pub mod network;

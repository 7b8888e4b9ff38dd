//! Members to each other: who may speak, and what is said.

pub mod keys;
pub mod role;
pub mod service;
pub mod tls;
pub mod transport;

//! The store's in-process API: the handle, watches and leases.

pub mod hub;
pub mod leases;
pub mod lessor;
pub mod memo;
pub mod store;

//! What the rest of the process asks of the store: the handle, watches, leases.

pub mod hub;
pub mod leases;
pub mod lessor;
pub mod memo;
pub mod store;

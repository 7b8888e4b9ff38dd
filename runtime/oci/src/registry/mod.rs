//! The client of image registries, and the configuration of each host.

pub mod advice;
mod blob_push;
mod challenge;
pub mod distribution;
pub mod hosts;
mod push;
mod ssrf;
pub mod transport;

pub use push::push;

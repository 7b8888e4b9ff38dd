//! Device plugins: programs that tell a node of its hardware, and what a container needs to use a piece of it.
//!
//! ```text
//!   registration  a plugin names its resource and its socket
//!   plugin        what it is asked there
//!   ledger        which container has which device: decides, and outlives the agent
//!   devices       the node's handle on all of that
//! ```
//!
//! Source: Kubernetes documentation, "Device Plugins". Deliberately absent: pods' objects, and containers.

mod devices;
mod ledger;
pub mod pb;
mod plugin;
mod registration;

pub use devices::{Devices, Offer};
pub use ledger::Holder;

//! Device plugins and drivers: programs that tell a node of its hardware, and what a container needs to use a piece of it.
//!
//! ```text
//!   registration  a plugin names its resource and its socket
//!   plugin        what it is asked there
//!   ledger        which container has which device: decides, and outlives the agent
//!   devices       the node's handle on all of that
//!   prepared      which pod has which ResourceClaim: decides, and outlives the agent
//!   claims        what their drivers are asked
//!   cdi           what the names that plugins and drivers answer with mean for a container
//! ```
//!
//! Source: Kubernetes documentation, "Device Plugins" and "Dynamic Resource Allocation". Deliberately absent: containers.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod cdi;
mod claims;
mod devices;
mod error;
mod ledger;
pub mod pb;
mod plugin;
mod prepared;
mod registration;

pub use claims::Claims;
pub use devices::{Devices, Offer};
pub use error::DeviceError;
pub use ledger::Holder;

//! Device plugin and DRA driver support: discovers a node's devices and allocates them to containers.
//!
//! ```text
//!   registration  a plugin registers its resource and socket
//!   plugin        gRPC client for a device plugin
//!   ledger        device assignments per container; persisted across agent restarts
//!   devices       the node's device manager
//!   prepared      prepared ResourceClaims per pod; persisted across agent restarts
//!   claims        calls to DRA drivers
//!   cdi           resolves CDI device names to container edits
//! ```
//!
//! Source: Kubernetes documentation, "Device Plugins" and "Dynamic Resource Allocation". This crate does not manage
//! containers.
//!
//! # Invariants
//!
//! - A node never prepares one device for two claims. The cluster considers a force-deleted pod's devices free while
//!   the pod may still run, so the scheduler alone cannot ensure this.
//! - A device's hooks come only from files that root owns and nobody else can write, because hooks run as root.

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

pub use claims::ClaimManager;
pub use devices::{AdvertisedDevices, DeviceManager, RegistrationSocket};
pub use error::DeviceError;
pub use ledger::DeviceOwner;

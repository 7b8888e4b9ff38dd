//! `skiff install` and `skiff uninstall`: run Skiff as a systemd service, and remove it again.
//!
//! ```text
//!   flags + settings -> plan -> setup (files, systemctl) -> health (until ready)
//!   settings -> uninstall (units, pods, network) -> data (mounts, files)
//! ```

mod config_edit;
mod data;
pub(crate) mod data_location;
pub(crate) mod health;
mod membership;
mod mounts;
mod plan;
pub(crate) mod settings;
mod setup;
pub(crate) mod systemd;
mod uninstall;

pub use setup::{InstallArgs, install};
pub use uninstall::{UninstallArgs, uninstall};

//! `skiff install` and `skiff uninstall`: run Skiff as a systemd service, and remove it again.
//!
//! ```text
//!   flags + settings -> plan -> setup (files, systemctl) -> health (until ready)
//!   settings -> uninstall (units, pods, network) -> data (mounts, files)
//! ```

mod config_edit;
mod data;
mod membership;
mod mounts;
mod plan;
mod setup;
mod uninstall;

pub use config_edit::merge as merge_config;
pub use plan::given_keys;
pub use setup::{InstallArgs, install};
pub use uninstall::{UninstallArgs, uninstall};

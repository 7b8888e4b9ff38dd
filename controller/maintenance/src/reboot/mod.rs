//! Reboots machines one at a time, for `skiff reboot` and in the maintenance window.

mod decide;
pub(crate) mod plan;
mod run;
mod site_ports;
pub(crate) mod survey;
mod turn;

pub use run::Reboot;

//! Reboots machines one at a time, for `skiff reboot` and in the maintenance window.
//!
//! The leader advances a run that is in the store, so the run outlasts the command, the leader and the leader's
//! machine. See `docs/decisions/0061-rolling-reboots.md`.

mod api;
mod decide;
mod plan;
mod pods;
mod spreading;
mod stored;
mod survey;
mod task;
mod turn;
mod unattended;
mod window;

pub(crate) use api::routes;
pub(crate) use stored::stop_after_restore;
pub(crate) use task::run;
pub use window::{InvalidWindow, Window};

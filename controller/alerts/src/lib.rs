//! Decides which alerts to send for a list of problems, and formats them for each receiver. It has no I/O or clock.
//!
//! ```text
//!   Report --> Tracker --> Ledger --> Delivery --> Format --> HTTP request
//!            (incidents)  (stored)  (per receiver)
//! ```
//!
//! [`RoleClock`] and [`skiff_routes::alerts::Claim`] select the server that does this.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod delivery;
mod format;
mod hold;
mod ledger;
mod limit;
mod opening;
mod role;
mod text;
mod topic;
mod tracker;

pub use delivery::{Batch, Delivery, Sender};
pub use format::{Protocol, Rejection, Request};
pub use ledger::Ledger;
pub use role::{Role, RoleClock};
pub use tracker::Tracker;

//! Decides which alerts to send for a list of problems, and formats them for each receiver. It has no I/O or clock.
//!
//! ```text
//!   Report --> Tracker --> Ledger --> Delivery --> Format --> HTTP request
//!            (incidents)  (stored)  (per receiver)
//! ```
//!
//! [`RoleClock`] and [`Claim`] select the server that does this.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod admin;
mod delivery;
mod format;
mod hold;
mod ledger;
mod limit;
mod message;
mod opening;
mod role;
mod text;
mod topic;
mod tracker;

pub use delivery::{Batch, Delivery, Sender};
pub use format::{Format, Rejection, Request};
pub use ledger::{Failure, Ledger};
pub use message::{Message, Status};
pub use role::{Claim, Role, RoleClock};
pub use tracker::Tracker;

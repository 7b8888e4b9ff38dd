//! `--wait` and `--atomic`, for `skiff apply` and `skiff compose up`.

mod atomic;
mod explain;
mod restore;
mod target;
mod undo;
mod wait;
mod watches;

pub use atomic::{DeployError, Journal};
pub use target::{Target, TargetKind};
pub use wait::{SETTLE_TIME, Waiter};

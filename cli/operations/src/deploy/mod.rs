//! `--wait` and `--atomic`, for `skiff apply` and `skiff compose up`.

mod atomic;
mod explain;
mod restore;
mod target;
mod undo;
mod wait;

pub use atomic::{Journal, RolledBack};
pub use target::{Target, TargetKind};
pub use wait::{SETTLE_TIME, Waiter, is_transient};

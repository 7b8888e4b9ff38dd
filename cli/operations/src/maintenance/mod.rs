//! Starts and follows the operations that the leader carries out, or runs their steps here for an earlier release.

mod local;
pub mod restore;
mod session;

pub use session::{Session, recent};

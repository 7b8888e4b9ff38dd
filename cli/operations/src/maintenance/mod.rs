//! Starts and follows the operations that the leader carries out.

pub mod restore;
mod session;

pub use session::{Session, recent};

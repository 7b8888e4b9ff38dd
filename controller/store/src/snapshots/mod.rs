//! Snapshots: the file, and its way from one member to another.

pub mod file;
pub mod incoming;
pub mod outgoing;

//! Snapshot files and their transfer between members.

pub mod file;
pub mod incoming;
pub mod outgoing;

//! The Raft replica, and the threads that persist and apply its output.

#[cfg(simulation)]
pub mod applied;
pub mod apply;
pub mod driver;
pub mod election_pace;
pub mod election_timeout;
pub mod pending;
pub mod raftlog;
pub mod replica;
pub mod shared;
#[cfg(test)]
mod slow_disk_tests;
pub mod write_timer;
pub mod writer;

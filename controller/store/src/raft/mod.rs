//! The Raft replica, and the threads that persist and apply its output.

pub mod apply;
pub mod driver;
pub mod election_timeout;
pub mod pending;
pub mod raftlog;
pub mod replica;
pub mod shared;
pub mod writer;

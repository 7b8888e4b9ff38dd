//! The replica, and the threads that carry out what it decides.

pub mod apply;
pub mod driver;
pub mod patience;
pub mod pending;
pub mod raftlog;
pub mod replica;
pub mod shared;
pub mod writer;

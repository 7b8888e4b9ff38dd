//! Raft group management: membership changes and the leader's maintenance tasks.

pub mod maintenance;
pub mod membership;
pub mod reconfigure;

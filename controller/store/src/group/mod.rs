//! Raft group management: membership changes and the leader's maintenance tasks.

mod abandoned;
pub mod discovery;
pub mod maintenance;
pub mod membership;
pub mod purge;
pub mod reconfigure;

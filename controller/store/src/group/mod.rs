//! What a member does for its group beside requests: changes of members, and what the leader keeps in order.

pub mod keeper;
pub mod membership;
pub mod reconfigure;

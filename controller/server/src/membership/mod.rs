//! How a server joins the cluster, is recognized by it, and leaves it.

pub mod cluster_id;
pub mod embedded_agent;
pub mod identity;
pub mod join;
pub mod join_check;
pub mod members;
pub mod promotion;

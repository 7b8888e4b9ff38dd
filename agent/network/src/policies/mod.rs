//! NetworkPolicy enforcement for this node's pods, with nftables.
//!
//! - [`allowed`]: a pod's allow rules in minimal form. Pure.
//! - [`state`]: the isolation of each pod, and the addresses of peer groups.
//! - [`program`]: compiles that state to table contents, and computes the minimal batch between two. Pure.
//! - [`table`]: the table layout and rule encoding. Pure.
//! - [`enforcer`]: applies the table to the kernel.
//!
//! Only forwarded packets are filtered. Traffic between a node and its own pods is not forwarded, so probes, DNS and a
//! local API server are never blocked.

pub mod allowed;
mod enforcer;
pub mod program;
pub mod state;
mod table;

pub use enforcer::PolicyEnforcer;
pub(crate) use table::TABLE;

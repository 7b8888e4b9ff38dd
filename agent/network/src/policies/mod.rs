//! Which connections the pods of this node may have, as NetworkPolicies say, and the table of the kernel that holds them to it.
//!
//! - [`allowed`]: what may pass to or from a pod, in its shortest form. Pure.
//! - [`state`]: the pods of a node with what holds for each, and the addresses behind the groups that this names: a value, made by who knows policies.
//! - [`program`]: such a value as what the table should hold, and the smallest batch from one to another. Pure.
//! - [`table`]: the table's layout, and how a line is written. Pure.
//! - [`enforced`]: the table in the kernel.
//!
//! Packets between a node and its own pods are never forwarded, so that what looks at forwarded ones alone holds up no probe, no DNS and no API server beside the pod.

pub mod allowed;
mod enforced;
mod intervals;
pub mod program;
pub mod state;
mod table;

pub use enforced::Enforced;
pub(crate) use table::TABLE;

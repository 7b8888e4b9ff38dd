//! Decides when a node is short of memory, disk space or PIDs.
//!
//! ```text
//!   signals       /proc and file systems ─► available amount of each resource
//!   thresholds    available amounts ─► shortages
//!   soft          shortages that outlast their grace period
//!   conditions    shortages and time ─► node conditions and admission
//!   ranking       usage and growth ─► the victim, and the message
//!   shortage_log  who caused a shortage, for the list of problems
//! ```
//!
//! Signals, thresholds and messages have the kubelet's form (Kubernetes documentation, "Node-pressure Eviction").

pub mod conditions;
pub mod config;
pub mod ranking;
pub mod reserved;
pub mod shortage_log;
pub mod signals;
pub mod soft;
pub mod thresholds;

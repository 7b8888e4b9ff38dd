//! Decides when a node is short of memory, disk space or PIDs.
//!
//! ```text
//!   signals       /proc and file systems ─► available amount of each resource
//!   thresholds    available amounts ─► shortages
//!   soft          shortages that outlast their grace period
//!   conditions    shortages and time ─► node conditions and admission
//! ```
//!
//! Signals, thresholds and messages match the kubelet's (Kubernetes documentation, "Node-pressure Eviction").

pub mod conditions;
pub mod config;
pub mod reserved;
pub mod signals;
pub mod soft;
pub mod thresholds;

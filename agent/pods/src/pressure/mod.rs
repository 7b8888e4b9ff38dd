//! Node-pressure eviction for memory, disk and PIDs: conditions, garbage collection and pod eviction.
//!
//! ```text
//!   signals       /proc and file systems ─► available amount of each resource
//!   thresholds    available amounts ─► shortages
//!   soft          shortages that outlast their grace period
//!   conditions    shortages and time ─► node conditions and admission
//!   gc            unused images and logs
//!   usage         resource usage per pod
//!   ranking       usage ─► eviction order and message
//!   unowned       kept layers without a pod, as candidates for eviction
//!   monitor       the eviction loop
//!   limit_events  events for containers that hit their own limits
//!   shutdown      graceful node shutdown
//! ```
//!
//! Signals, thresholds, ranking and messages match the kubelet's (Kubernetes documentation, "Node-pressure Eviction").

pub mod conditions;
pub mod config;
pub mod gc;
pub mod limit_events;
pub mod monitor;
pub mod ranking;
pub mod reserved;
pub mod shutdown;
pub mod signals;
pub mod soft;
pub mod thresholds;
pub mod unowned;
pub mod usage;

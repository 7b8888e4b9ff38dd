//! Acts on a shortage of memory, disk space or PIDs, and on a shutdown.
//!
//! ```text
//!   monitor       the loop: conditions, and what to free next
//!   gc            removes unused images and logs
//!   build_cache   frees the cache of `skiff build`
//!   memory        samples each container ─► growth, ceiling, oom_scores
//!   usage         resource usage per pod
//!   unowned       kept layers without a pod, as candidates for eviction
//!   victims       kills the victim's container, or evicts its pod
//!   limit_events  events for limits that the kernel enforces silently
//!   shutdown      graceful node shutdown
//! ```
//!
//! The messages match the kubelet's (Kubernetes documentation, "Node-pressure Eviction").

mod build_cache;
mod ceiling;
pub mod gc;
mod growth;
pub mod limit_events;
mod memory;
pub mod monitor;
pub mod namespace_caches;
mod oom_scores;
pub mod shutdown;
pub mod unowned;
pub mod usage;
mod victims;

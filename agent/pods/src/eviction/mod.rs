//! Acts on a shortage of memory, disk space or PIDs, and on a shutdown.
//!
//! ```text
//!   gc            removes unused images and logs
//!   build_cache   frees the cache of `skiff build`
//!   usage         resource usage per pod
//!   ranking       usage ─► eviction order and message
//!   unowned       kept layers without a pod, as candidates for eviction
//!   monitor       the eviction loop
//!   limit_events  events for containers that hit their own limits
//!   shutdown      graceful node shutdown
//! ```
//!
//! The ranking and the messages match the kubelet's (Kubernetes documentation, "Node-pressure Eviction").

mod build_cache;
pub mod gc;
pub mod limit_events;
pub mod monitor;
pub mod namespace_caches;
pub mod ranking;
pub mod shutdown;
pub mod unowned;
pub mod usage;

//! The life of pods on their node.
//!
//! ```text
//! Desired (the level) -> manager -> one task a pod:  plan(wanted, observed, now) -> actions
//!                                       |                 ^            |
//!                                       |                 |            v
//!                                       |              observed <- tasks: sandbox, files, start, kill, probes
//!                                       v
//!                                  Report (status, events, gone)
//! ```
//!
//! What decides is plain functions of values: [`plan`](life::plan::plan), [`status`](life::status::status), and everything that turns a pod's
//! object into what the runtime takes. What acts is the [`actor`] and the small tasks that it starts. The network, tokens
//! and images come in through traits. The agent may end and come back: a small record a pod and the runtime's own
//! state tell the next one where things stand.
//!
//! Deliberately absent: the API, its streams, and any knowledge of other nodes.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod actor;
#[cfg(test)]
mod bounded_memory;
mod caught;
mod context;
mod desired;
mod events;
mod leftovers;
mod life;
mod manager;
mod objects;
mod pressure;
mod probes;
mod spec;
mod steps;
mod storage;
mod streams;
mod traits;

pub use context::{PodsConfig, PodsDeps};
pub use desired::{Desired, PodEvent, Report};
pub use life::lease::Lease;
pub use manager::Pods;
pub use objects::{Key, Objects};
pub use pressure::conditions::{NodeCondition, Pressure};
pub use pressure::config::{ImageGc, PressureConfig};
pub use pressure::reserved::Reserved;
pub use pressure::signals::Memory;
pub use pressure::soft::{GracePeriods, Soft};
pub use pressure::thresholds::Thresholds;
pub use spec::bounds::Bounds;
pub use spec::critical::is_static;
pub use spec::fields::Situation;
pub use spec::resources::{NodeCapacity, qos_class};
pub use steps::images::{ImageLocks, RegistryImages};
pub use storage::disk_usage::DiskUsage;
pub use storage::files::Resolver;
pub use storage::volumes::claim as claim_of;
pub use streams::logs::{LogRange, stream as read_log};
pub use streams::relay::{ExecStream, Output};
pub use streams::visible::{Directory, VisibleContainer, VisiblePod};
pub use streams::{ExecRequest, LogRequest, StreamError};
pub use traits::{
    EnsuredImage, HostPort, ImageError, ImageSource, NodeError, NodeSource, PodIdentity, PodNetwork, PullPolicy,
    RuntimeClasses, TokenRequest, TokenSource,
};

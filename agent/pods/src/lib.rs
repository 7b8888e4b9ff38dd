//! Pod lifecycle management on a node, equivalent to the kubelet's pod workers.
//!
//! ```text
//! Desired state -> manager -> one task per pod:  plan(desired, observed, now) -> actions
//!                                 |                 ^            |
//!                                 |                 |            v
//!                                 |              observed <- tasks: sandbox, files, start, kill, probes
//!                                 v
//!                            Report (status, events, gone)
//! ```
//!
//! Decisions are pure functions: [`plan`](life::plan::plan), [`status`](life::status::status), and the translation of a
//! pod object to runtime specs. The [`actor`] and its subtasks perform the actions. Networking, tokens and images are
//! injected through traits. After a restart, the agent recovers from a small record per pod and the runtime's state.
//!
//! This crate does not talk to the API server and knows nothing about other nodes.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod actor;
#[cfg(test)]
mod bounded_memory;
mod catch_panic;
mod context;
mod desired;
mod events;
mod kept_logs;
mod life;
mod logging;
mod manager;
pub mod metrics;
mod objects;
mod orphans;
mod pressure;
mod probes;
mod spec;
mod steps;
mod storage;
mod streams;
mod traits;

pub use context::{PodsConfig, PodsDeps};
pub use desired::{DesiredState, PodEvent, Report};
pub use kept_logs::{KeptLogs, MergedLogs};
pub use life::lease::Lease;
pub use manager::PodManager;
pub use objects::{Key, ObjectMap};
pub use pressure::conditions::{NodeCondition, Pressure};
pub use pressure::config::{ImageGc, PressureConfig};
pub use pressure::reserved::Reserved;
pub use pressure::signals::Memory;
pub use pressure::soft::{GracePeriods, SoftEviction};
pub use pressure::thresholds::Thresholds;
pub use spec::bounds::ContainerDefaults;
pub use spec::critical::is_static;
pub use spec::fields::DownwardContext;
pub use spec::resources::{NodeCapacity, qos_class};
pub use steps::images::{ImageLocks, RegistryImages};
pub use storage::disk_usage::DiskUsage;
pub use storage::etc_files::ResolvConf;
pub use storage::folders::{FolderError, LocalFolders, SINGLE_FILE, has_data as folder_has_data};
pub use storage::local_volumes::{LocalVolumeError, LocalVolumes};
pub use storage::move_record::{Effect as MoveEffect, MoveRecord, State as MoveState};
pub use storage::moves::VolumeMoves;
pub use storage::restores::VolumeRestores;
pub use storage::var_log::VarLog;
pub use storage::volumes::claim as claim_of;
pub use streams::directory::{ContainerSnapshot, PodDirectory, PodSnapshot};
pub use streams::logs::{LogRange, stream as read_log};
pub use streams::relay::{ExecStream, Output};
pub use streams::{ExecRequest, LogRequest, StreamError};
pub use traits::{
    EnsuredImage, HostPort, ImageError, ImageSource, NodeError, NodeSource, PodIdentity, PodNetwork, PullPolicy,
    RuntimeClasses, TokenRequest, TokenSource,
};

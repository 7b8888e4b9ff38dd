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
//! The modules are layers, and each imports only those below it:
//!
//! | Modules | Contents |
//! |---|---|
//! | `manager`, `actor` | One task for each pod |
//! | `build_pods` | The running pod of a build, for the builder |
//! | `steps` | The actions of that task: preparing a pod, pulling images, and starting and killing containers |
//! | `eviction` | Frees memory and disk space, and stops pods at a shutdown |
//! | `disks` | Finds what fills a disk, and stops the pods of such a volume |
//! | `data` | What outlives a pod: local volumes, Compose folders, their moves and restores, and the trash |
//! | `context` | The configuration and the services that all tasks share |
//! | `kept_logs`, `streams`, `storage`, `probes` | Logs, exec, a pod's files, and health checks |
//! | `build_caches` | The build cache of each namespace |
//! | `pressure`, `life` | Decisions: the node's conditions, and a pod's next step and status |
//! | `spec`, `volumes` | The translation of a pod object to runtime specs |
//!
//! This crate does not talk to the API server and knows nothing about other nodes.
//!
//! # Invariants
//!
//! - A fenced pod runs only under a lease that heartbeats renew, so it has stopped before the leader starts its
//!   replacement. `skiff_storage` has a second way to renew it, for pods with a replicated volume.
//! - A pod gets no sandbox while another one holds its name or its exclusive volume. Only the node can enforce this:
//!   after a forced deletion or a restore, a pod's processes outlive its object.
//! - A container's start is recorded before it happens, so that a container that must run once is not started again
//!   after a crash. Records are not synced, which would delay every start; the pod's status fills in what a power cut
//!   loses.
//! - The data of a `local-path` volume goes to the trash before it is deleted, so that a mistake can be undone. A full
//!   disk or a retention of zero skips the trash.
//! - Eviction for disk space waits until the files of removed pods are deleted, since that may free enough.
//! - Image garbage collection never removes an image that a container or a pod of the node uses, because a restart
//!   would then depend on the registry.
//! - The logs of a removed pod and of older runs move to a directory of bounded size, so that they outlive the pod but
//!   cannot fill the disk.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod actor;
#[cfg(test)]
mod bounded_memory;
mod build_caches;
mod build_pods;
mod catch_panic;
mod context;
mod data;
mod desired;
mod disks;
mod events;
mod eviction;
pub mod huge_pages;
mod kept_logs;
mod life;
mod logging;
mod manager;
pub mod metrics;
mod objects;
mod orphans;
mod outcome;
mod pressure;
mod probes;
mod report;
mod spec;
mod steps;
mod storage;
mod streams;
mod traits;
pub mod volumes;

pub use actor::records_written;
pub use build_caches::{BuildCache, BuildCaches};
pub use build_pods::{BuildPod, BuildPods};
pub use context::{PodsConfig, PodsDeps};
pub use data::folders::{FolderError, LocalFolders, SINGLE_FILE, has_data as folder_has_data};
pub use data::layer_moves::LayerMoves;
pub use data::local_volumes::{LocalVolumeError, LocalVolumes};
pub use data::move_record::{Effect as MoveEffect, MoveRecord, State as MoveState};
pub use data::moves::VolumeMoves;
pub use data::points::PointSpace;
pub use data::restores::VolumeRestores;
pub use desired::DesiredState;
pub use disks::usage::UsageMeter;
pub use events::PodEvent;
pub use eviction::shutdown::awaits_machine;
pub use kept_logs::{KeptLogs, MergedLogs};
pub use life::lease::Lease;
pub use life::listening::{MeasuredPorts, PortReport};
pub use manager::PodManager;
pub use objects::{Key, ObjectMap};
pub use pressure::conditions::{NodeCondition, Pressure};
pub use pressure::config::{ImageGc, PressureConfig};
pub use pressure::reserved::{InvalidReservation, Reserved};
pub use pressure::shortage_log::ShortageLog;
pub use pressure::signals::Memory;
pub use pressure::soft::{GracePeriods, InvalidGracePeriods, SoftEviction};
pub use pressure::thresholds::{InvalidBound, InvalidThresholds, Thresholds};
pub use report::Report;
pub use spec::bounds::ContainerDefaults;
pub use spec::critical::{Tier, is_static};
pub use spec::fields::DownwardContext;
pub use spec::resources::{NodeCapacity, qos_class};
pub use steps::images::{ImageLocks, RegistryImages};
pub use storage::disk_usage::DiskUsage;
pub use storage::etc_files::ResolvConf;
pub use storage::local_storage::StorageUsage;
pub use streams::directory::{ContainerSnapshot, PodDirectory, PodSnapshot};
pub use streams::logs::{LogRange, stream as read_log};
pub use streams::relay::{ExecStream, Output};
pub use streams::{ExecRequest, LogRequest};
pub use traits::{
    EnsuredImage, HostPort, ImageError, ImageSource, NodeError, NodeSource, PodIdentity, PodNetwork, PullPolicy,
    RuntimeClasses, TokenRequest, TokenSource,
};
pub use volumes::claim as claim_of;
pub use volumes::var_log::VarLog;

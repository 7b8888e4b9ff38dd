//! Node-side mounting of CSI and NFS volumes, before a pod's sandbox is created.
//!
//! ```text
//!   sockets in the kubelet's directory ─► registry ─► CSINode, topology labels
//!   pod start:  attached? ─► record ─► in use ─► still attached? ─► stage ─► publish ─► verify mount
//!   pod stop:   unpublish ─► unstage, after the last pod ─► delete record ─► not in use
//! ```
//!
//! Cleanup depends only on the records, so it works without a server. Directories are never removed recursively,
//! because a volume may be mounted there.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod announce;
mod cluster;
mod error;
mod expansion;
mod mounts;
mod nfs;
mod paths;
mod publish;
mod records;
mod registry;
mod slow;
mod spec;
mod stats;

pub use cluster::Cluster;
pub use error::{ApiFailure, VolumeError};
pub use mounts::VolumeManager;
pub use paths::{KUBELET_DIR, KubeletDir, is_mounted};
pub use skiff_csi::csi::VolumeUsage;
pub use slow::log_if_slow;
pub use spec::{MountSpec, Ownership, Source};
pub use stats::VolumeStats;

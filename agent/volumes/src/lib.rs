//! Volumes that are mounted on the node before their pod is made: those of CSI drivers, and of NFS servers.
//!
//! ```text
//!   sockets in the kubelet's directory ─► registry ─► CSINode, labels of topology
//!   a pod comes:  attached? ─► record ─► in use ─► still attached? ─► stage ─► publish ─► is it really there?
//!   a pod goes:   unpublish ─► unstage, after the last ─► no record ─► not in use
//! ```
//!
//! What is undone follows from the records alone, so a node that reaches no server lets go of its volumes too. Nothing here removes a directory with what is in it:
//! a volume may be mounted there.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod announce;
mod cluster;
mod growth;
mod mounts;
mod nfs;
mod paths;
mod publish;
mod records;
mod registry;
mod stats;
mod wanted;

pub use cluster::{ApiFailure, Cluster};
pub use mounts::{Mounts, VolumeError};
pub use paths::{KUBELET_DIR, KubeletDir};
pub use stats::VolumeStats;
pub use wanted::{Ownership, Source, Wanted};

//! A daemonless container runtime and image store for one Linux host.
//!
//! Each pod has a small helper process: `skiff-pod`, forked from a spawner that runs this binary. The helper creates
//! the pod's namespaces, is the parent and subreaper of its containers, writes their logs, records their exit codes,
//! and listens on a socket in the pod's directory. It outlives the process that started it, and [`Runtime::recover`]
//! reconnects to it.
//!
//! ```text
//! Runtime (async, any number of threads)          helper (one thread, no async, one per pod)
//!   create_pod  --- spawn, pod.json ------------->  namespaces, socket
//!   start_container --- Start ------------------->  clone -> overlay, mounts, pivot, privileges -> exec
//!   exec, attach --- descriptors with a frame --->  the program's input and output
//!   watch       <-- full state after a change ----  SIGCHLD
//! ```
//!
//! Every program that uses this crate must call [`maybe_run_helper`] first in `main`.
//!
//! The crate deliberately has no Kubernetes types and no networking (it only exposes the path of a pod's network
//! namespace). It runs no external program where a system call suffices.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod cgroup;
mod client;
mod copy_tree;
pub mod data_format;
pub mod destination;
pub mod durable;
mod error;
mod helper;
mod hooks;
pub mod image;
mod implicit_dirs;
mod overlay;
pub mod owned;
pub mod private;
mod profile;
mod signal;
pub mod spec;
mod sys;
pub mod sysctl;
pub mod text;
mod trash;
mod wire;

pub use client::{
    AttachSession, BINARY_CACHE, ExecIo, ExecSession, Pod, PodGuard, RecoveredPod, Runtime, RuntimeConfig, Terminal,
    executable_memfd,
};
pub use error::{Error, Result};
pub use helper::{maybe_run_helper, restricted_calls};
pub use image::{ImageBuilder, ImageConfig, ImageRecord, ImageStore};
pub use profile::{InvalidProfile, SeccompProfile};
pub use signal::signal_number;
pub use skiff_tree::remove_dir_all;
pub use spec::{
    ContainerSpec, ContainerState, DetailedStats, Device, ExecSpec, Hook, HookStage, LeaseState, LogSpec, Mount, Phase,
    PodSpec, PodState, Resources, Rlimit, Security, Stats, Tmpfs,
};
pub use sys::{EntryKind, boot_id, boottime_ms, clean, create_in_root, fd_path, open_in_root};
pub use trash::Trash;

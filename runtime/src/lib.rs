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
//!
//! # Invariants
//!
//! - Helpers run a copy of the binary that no container can write, because a container can obtain a descriptor of its
//!   parent's executable (CVE-2019-5736). So does the data plane. See `docs/decisions/0053-binary-copy.md`.
//! - The path from fork to exec is single-threaded and has no async code, because a child inherits the locks of other
//!   threads but not the threads that would release them.
//! - Container and build mounts exist only in their own mount namespaces, so the kernel removes them however their
//!   processes exit. The agent also mounts volumes under the kubelet directory, for drivers and backup tools.
//! - Pod cgroups are outside the agent's service, so that stopping the service leaves the pods running.
//! - A container never starts without the AppArmor profile that it names. One that names none gets a profile that
//!   allows everything, because the host's profiles would otherwise attach to its programs by their paths.
//! - A device's hooks never run in the pod's helper, whose one thread serves all of the pod's containers.
//! - A removed pod's files are deleted in the background, because freeing them can wait for the disk. The backlog is
//!   bounded: when it is full, the caller deletes its own tree.
//! - No file records the host IDs of a user namespace. Images and volumes use ID-mapped mounts, so a pod can get
//!   another range at each start.
//! - A data directory's format version is checked before anything in it changes, so that an older binary cannot damage
//!   data that it would misread.
//! - Nodes share only layers that needed no credentials, and verify a layer's digest before they parse it. A
//!   compromised node must neither obtain private images nor inject files.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod apparmor;
pub mod cgroup;
mod client;
mod copy_tree;
pub mod data_format;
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
pub mod spec;
mod sys;
pub mod sysctl;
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
pub use skiff_tree::remove_dir_all;
pub use spec::{
    ContainerSpec, ContainerState, DetailedStats, Device, ExecSpec, Hook, HookStage, LeaseState, LogSpec, Mount, Phase,
    PodSpec, PodState, Resources, Rlimit, Security, Stats, Tmpfs,
};
pub use sys::{EntryKind, boot_id, boottime_ms, clean, create_in_root, fd_path, open_in_root};
pub use trash::Trash;

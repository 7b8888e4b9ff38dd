//! Runs a multi-node cluster on one machine, using namespaces. Used by `skiff demo`, `skiff up` and the tests.
//!
//! ```text
//! root namespaces                     PID and mount namespace of the instance
//!   skiff up, demo, tests   socket      supervisor (PID 1; stays in the root network namespace)
//!        Host  ------------------------>  |- s1   in its own network namespace  --veth--+
//!   127.0.0.1:PORT  <--- forward ------>  |- a1   in its own network namespace  --veth--+-- bridge (switch namespace)
//!                                         |- pod helpers, adopted from agents that died
//! ```
//!
//! An instance's resources are held by its processes. When the supervisor exits for any reason, the kernel kills every
//! process in its PID namespace, which releases the network namespaces and mounts. Only cgroups and files remain, and
//! [`registry::sweep`] removes them at the next start.
//!
//! - [`Host`] is the parent's handle: spawn, kill, cut, heal, status, shutdown.
//! - [`supervisor_main`] runs the hidden subcommand. The program must dispatch to it before starting any thread.
//! - [`Folder`] is the cluster's directory: its manifest and the files that it owns.
//! - [`plan`] assigns addresses and chooses the subnet, with no I/O.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod cgroups;
mod children;
mod client;
mod folder;
mod forward;
mod frame;
mod host;
mod launch;
mod migration;
pub mod plan;
mod publish;
pub mod registry;
mod resolver;
mod spec;
mod supervisor;
mod switch;

pub use folder::{Folder, Manifest};
pub use host::{Host, LocalConfig};
pub use publish::PublishedPort;
pub use spec::{Direction, NodeSpec, NodeStatus, Status};
pub use supervisor::supervisor_main;

//! User-facing CLI commands, one module per command.
//!
//! `kube` groups the kubectl-like commands, and `admin` those that administer a cluster. `shared` is below all
//! commands, and `service` below those that act on this machine's installation.

pub mod access;
pub mod admin;
pub mod backup;
pub mod build;
pub mod builder;
pub mod cluster;
pub mod compose;
pub mod container;
pub mod dashboard;
pub mod demo;
pub mod families;
pub mod hosts;
pub mod install;
pub mod kube;
pub mod recover;
pub mod run;
pub(crate) mod service;
pub(crate) mod shared;
pub mod start_empty;
pub mod status;
pub mod store;
pub mod up;

use std::path::PathBuf;

/// The default directory of the local cluster.
pub fn default_dir() -> PathBuf {
    PathBuf::from(skiff_client::LOCAL_CLUSTER_DIR)
}

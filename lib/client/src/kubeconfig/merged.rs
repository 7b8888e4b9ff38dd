//! The record of a kubeconfig file to which Skiff has added a cluster's context.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A user's kubeconfig file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedKubeconfig {
    pub path: PathBuf,
    pub uid: u32,
    pub gid: u32,
    /// The context that was current before the cluster's.
    pub previous_context: String,
}

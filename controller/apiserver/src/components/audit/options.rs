//! Configuration of the API server's audit log and audit webhook.

use std::path::PathBuf;

/// An audit policy and at least one backend.
#[derive(Clone, Debug, Default)]
pub struct AuditOptions {
    /// A Policy of audit.k8s.io/v1, YAML or JSON.
    pub policy: PathBuf,
    /// The file that events are appended to, one a line; `-` for standard output.
    pub log: Option<PathBuf>,
    pub rotation: Rotation,
    /// A kubeconfig for the audit webhook.
    pub webhook: Option<PathBuf>,
}

/// Log rotation and retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    pub bytes_max: u64,
    /// 0 means unlimited.
    pub backups_max: usize,
    /// 0 means unlimited.
    pub days_max: u32,
}

impl Default for Rotation {
    fn default() -> Self {
        Rotation { bytes_max: 100 << 20, backups_max: 0, days_max: 0 }
    }
}

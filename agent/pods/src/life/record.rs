//! A pod's on-disk record, which survives agent restarts: its object, observed state and last status.

use std::fs;
use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};
use skiff_runtime::private;

use crate::life::observed::ObservedPod;

const FILE: &str = "record.json";

/// One pod's record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PodRecord {
    /// The last desired object.
    pub pod: Pod,
    /// The last observed state.
    pub observed: ObservedPod,
    /// The last reported status.
    pub status: PodStatus,
}

impl PodRecord {
    /// Writes the record atomically. It is not synced: after a power failure the pods are gone, and their status
    /// records what ran.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        private::dir(dir)?;
        let fresh = dir.join("record.json.new");
        private::write(&fresh, &skiff_json::to_vec(self)?)?;
        // ext4 flushes a file that is renamed over another, which would delay the next save.
        match renameat2(AT_FDCWD, &fresh, AT_FDCWD, &dir.join(FILE), RenameFlags::RENAME_EXCHANGE) {
            Ok(()) => fs::remove_file(fresh),
            Err(_) => fs::rename(fresh, dir.join(FILE)),
        }
    }

    /// The record in a pod's directory, if there is a readable one.
    pub fn load(dir: &Path) -> Option<PodRecord> {
        skiff_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
    }
}

//! A pod's on-disk record, which survives agent restarts: its object, observed state and last status.

use crate::life::observed::ObservedPod;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};
use skiff_runtime::private;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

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
        // Two files take turns, because creating and deleting one for each save costs several times more. Neither is
        // truncated or renamed over the other, which would make ext4 flush it. JSON allows the padding.
        let spare_path = dir.join("record.json.new");
        let mut file = fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&spare_path)?;
        let mut text = skiff_json::to_vec(self)?;
        text.resize(text.len().max(file.metadata()?.len() as usize), b' ');
        file.write_all(&text)?;
        renameat2(AT_FDCWD, &spare_path, AT_FDCWD, &dir.join(FILE), RenameFlags::RENAME_EXCHANGE)
            .or_else(|_| fs::rename(spare_path, dir.join(FILE)))
    }

    /// The record in a pod's directory, if there is a readable one.
    pub fn load(dir: &Path) -> Option<PodRecord> {
        skiff_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_record_replaces_a_longer_one() {
        let temp = skiff_test_support::temp_dir("record");
        let dir = temp.path().join("dir");

        for length in [9000, 5000, 10, 0, 20] {
            let status = PodStatus { message: Some("x".repeat(length)), ..PodStatus::default() };
            let record = PodRecord { pod: Pod::default(), observed: ObservedPod::default(), status };
            record.save(&dir).unwrap();
            assert_eq!(PodRecord::load(&dir), Some(record));
        }
    }
}

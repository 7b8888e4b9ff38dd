//! Persistent records of volume mounts. A record is written before the driver is called and removed after it has
//! unmounted, so an agent killed at any point can clean up.

use crate::error::VolumeError;
use crate::paths::{create_dir, run_blocking};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_csi::convert::hash;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

/// One volume of one pod. It contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountRecord {
    pub pod_uid: String,
    /// Empty for NFS.
    pub driver: String,
    pub handle: String,
    pub target: String,
    /// Empty if the volume is not staged.
    pub staging: String,
    /// The uid of the VolumeAttachment under which it was staged, and its name in `volumesInUse`.
    pub attachment: Option<(String, String)>,
    /// The PVC's namespace and name.
    pub claim: Option<(String, String)>,
    /// The pod's namespace and name, if the driver requires republishing.
    pub republish: Option<(String, String)>,
    pub read_only: bool,
    /// The driver has mounted it.
    pub published: bool,
}

/// All of a node's records, by target path.
pub struct MountRecords {
    dir: PathBuf,
    by_target: Mutex<BTreeMap<String, MountRecord>>,
}

impl MountRecords {
    pub fn open(dir: PathBuf) -> Result<MountRecords, VolumeError> {
        create_dir(&dir)?;

        let mut records = BTreeMap::new();
        let entries = fs::read_dir(&dir).map_err(|cause| VolumeError::ReadRecords { dir: dir.clone(), cause })?;
        for entry in entries.flatten() {
            let file = entry.path();
            if file.extension().is_some() {
                // An incomplete write, so no driver call followed it.
                let _ = fs::remove_file(file);
                continue;
            }
            match fs::read(&file).and_then(|bytes| Ok(skiff_json::from_slice::<MountRecord>(&bytes)?)) {
                Ok(record) => {
                    records.insert(record.target.clone(), record);
                }
                Err(error) => {
                    tracing::error!(?file, "cannot read a volume record; unmount the volume manually: {error}")
                }
            }
        }

        Ok(MountRecords { dir, by_target: Mutex::new(records) })
    }

    pub fn find(&self, predicate: impl Fn(&MountRecord) -> bool) -> Vec<MountRecord> {
        self.by_target.lock().values().filter(|record| predicate(record)).cloned().collect()
    }

    /// All stored records for the same volume.
    pub fn of_volume(&self, record: &MountRecord) -> Vec<MountRecord> {
        self.find(|other| other.driver == record.driver && other.handle == record.handle)
    }

    pub async fn save(&self, record: &MountRecord) -> Result<(), VolumeError> {
        if self.by_target.lock().get(&record.target) == Some(record) {
            return Ok(());
        }

        let dir = self.dir.clone();
        let owned_record = record.clone();
        let write = move || -> io::Result<()> {
            let path = dir.join(hash(&[&owned_record.target]));
            AtomicFile::new(&path, Durability::Durable).write(&skiff_json::to_vec(&owned_record)?)
        };
        run_blocking(move || write().map_err(VolumeError::WriteRecord)).await?;

        self.by_target.lock().insert(record.target.clone(), record.clone());
        Ok(())
    }

    /// Not synced: a record that reappears after a power failure is cleaned up again.
    pub fn remove(&self, record: &MountRecord) {
        let _ = fs::remove_file(self.dir.join(hash(&[&record.target])));
        self.by_target.lock().remove(&record.target);
    }
}

//! What may be mounted for whom. A record is on the disk before a driver hears of its volume, and goes when the driver has let go: so an agent that is killed at any
//! instant finds all that is to be undone.

use crate::paths::{aside, make};
use serde::{Deserialize, Serialize};
use skiff_csi::terms::hash;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// One volume of one pod. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub pod_uid: String,
    /// Empty for NFS.
    pub driver: String,
    pub handle: String,
    pub target: String,
    /// Empty where nothing is staged.
    pub staging: String,
    /// The uid of the VolumeAttachment under which it was staged, and its name in `volumesInUse`.
    pub attachment: Option<(String, String)>,
    /// Namespace and name.
    pub claim: Option<(String, String)>,
    /// Namespace and name of its pod, where the driver wants to publish it again and again.
    pub republish: Option<(String, String)>,
    pub read_only: bool,
    /// The driver has mounted it.
    pub published: bool,
}

/// All of a node, by their targets.
pub struct Records {
    dir: PathBuf,
    all: Mutex<BTreeMap<String, Record>>,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Records {
    pub fn open(dir: PathBuf) -> Result<Records, String> {
        make(&dir)?;
        let mut all = BTreeMap::new();
        for entry in fs::read_dir(&dir).map_err(|error| format!("reading {}: {error}", dir.display()))?.flatten() {
            let file = entry.path();
            if file.extension().is_some() {
                // It was never complete, so nothing was done by it.
                let _ = fs::remove_file(file);
                continue;
            }
            match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Record>(&bytes)?)) {
                Ok(record) => drop(all.insert(record.target.clone(), record)),
                Err(error) => tracing::error!(?file, "a volume's record cannot be read; unmount it by hand: {error}"),
            }
        }
        Ok(Records { dir, all: Mutex::new(all) })
    }

    pub fn find(&self, is_wanted: impl Fn(&Record) -> bool) -> Vec<Record> {
        lock(&self.all).values().filter(|record| is_wanted(record)).cloned().collect()
    }

    /// Those of the same volume, this one among them if it is kept.
    pub fn of_volume(&self, record: &Record) -> Vec<Record> {
        self.find(|other| other.driver == record.driver && other.handle == record.handle)
    }

    pub async fn keep(&self, record: &Record) -> Result<(), String> {
        if lock(&self.all).get(&record.target) == Some(record) {
            return Ok(());
        }
        let (dir, kept) = (self.dir.clone(), record.clone());
        let write = move || -> io::Result<()> {
            let path = dir.join(hash(&[&kept.target]));
            let mut file = File::create(path.with_extension("new"))?;
            file.write_all(&serde_json::to_vec(&kept)?)?;
            file.sync_all()?;
            fs::rename(path.with_extension("new"), path)?;
            File::open(&dir)?.sync_all()
        };
        aside(move || write().map_err(|error| format!("writing the volume's record: {error}"))).await?;
        lock(&self.all).insert(record.target.clone(), record.clone());
        Ok(())
    }

    /// One that comes back after a loss of power is undone once more.
    pub fn forget(&self, record: &Record) {
        let _ = fs::remove_file(self.dir.join(hash(&[&record.target])));
        lock(&self.all).remove(&record.target);
    }
}

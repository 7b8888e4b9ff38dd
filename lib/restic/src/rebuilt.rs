//! A view of a repository whose `config` and index are rebuilt in memory, from the password and the packs.
//!
//! It never writes to the storage, so it needs neither the repository's server nor the right to write.

use crate::storage::{INDEX, PACKS, SNAPSHOTS, Storage, WHOLE_FILE};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Reads packs and snapshots from a storage, and keeps all other files in memory.
pub struct Overlay {
    storage: Arc<dyn Storage>,
    files: Mutex<BTreeMap<String, Bytes>>,
}

fn is_stored(path: &str) -> bool {
    path.starts_with(PACKS) || path.starts_with(SNAPSHOTS)
}

impl Overlay {
    /// Starts with the intact files of the index, so that only the packs that they lack are read.
    pub fn new(storage: Arc<dyn Storage>) -> io::Result<Overlay> {
        let mut files = BTreeMap::new();
        for (id, _) in storage.list(INDEX)? {
            let path = format!("{INDEX}/{id}");
            let intact = storage.read(&path, WHOLE_FILE)?.filter(|bytes| hex::encode(digest(&SHA256, bytes)) == id);
            files.extend(intact.map(|bytes| (path, bytes)));
        }
        Ok(Overlay { storage, files: Mutex::new(files) })
    }
}

impl Storage for Overlay {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        if is_stored(dir) {
            return self.storage.list(dir);
        }

        let prefix = format!("{dir}/");
        let files = self.files.lock();
        Ok(files
            .iter()
            .filter_map(|(path, bytes)| Some((path.strip_prefix(&prefix)?.into(), bytes.len() as u64)))
            .collect())
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        if is_stored(path) {
            return self.storage.read(path, range);
        }

        let slice =
            |bytes: &Bytes| bytes.slice(bytes.len().min(range.start as usize)..bytes.len().min(range.end as usize));
        Ok(self.files.lock().get(path).map(slice))
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        self.files.lock().insert(path.into(), parts.concat().into());
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
}

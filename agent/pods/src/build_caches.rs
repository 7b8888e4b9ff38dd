//! The caches of the builds in the cluster: one directory for each namespace, which one build uses at a time.
//!
//! A directory has its namespace's UID as its name, so that a later namespace of the same name inherits nothing.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Notify, OwnedMutexGuard};

/// The size of a cache in bytes, unless it may have changed.
type Size = Option<u64>;

pub struct BuildCaches {
    pub(crate) dir: PathBuf,
    sizes: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<Size>>>>,
    pub(crate) used: Notify,
}

/// A cache that nobody else uses meanwhile.
pub struct BuildCache {
    pub dir: PathBuf,
    pub(crate) size: OwnedMutexGuard<Size>,
}

impl BuildCaches {
    pub(crate) fn new(dir: PathBuf) -> BuildCaches {
        BuildCaches { dir, sizes: Mutex::default(), used: Notify::new() }
    }

    fn size(&self, dir: &Path) -> Arc<tokio::sync::Mutex<Size>> {
        self.sizes.lock().entry(dir.to_owned()).or_default().clone()
    }

    /// Waits for the namespace's earlier builds.
    pub async fn take(&self, namespace_uid: &str) -> io::Result<BuildCache> {
        if namespace_uid.is_empty() || !namespace_uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(io::Error::other(format!("{namespace_uid:?} is not a UID")));
        }

        let mut cache = self.lock(self.dir.join(namespace_uid)).await;
        *cache.size = None;
        self.used.notify_one();

        skiff_runtime::private::dir(&self.dir)?;
        skiff_runtime::private::dir(&cache.dir)?;
        std::fs::File::open(&cache.dir)?.set_modified(std::time::SystemTime::now())?;
        Ok(cache)
    }

    pub(crate) async fn lock(&self, dir: PathBuf) -> BuildCache {
        BuildCache { size: self.size(&dir).lock_owned().await, dir }
    }

    pub(crate) fn try_lock(&self, dir: PathBuf) -> Option<BuildCache> {
        Some(BuildCache { size: self.size(&dir).try_lock_owned().ok()?, dir })
    }

    pub(crate) fn dirs(&self) -> io::Result<Vec<PathBuf>> {
        match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| Ok(entry?.path())).collect(),
        }
    }
}

impl BuildCache {
    /// Renames the directory first, so that an interruption leaves no build with half a layer.
    pub(crate) async fn remove(mut self) -> io::Result<()> {
        *self.size = None;
        let remove = move || {
            let aside = self.dir.with_extension(jiff::Timestamp::now().as_nanosecond().to_string());
            std::fs::rename(&self.dir, &aside)?;
            drop(self);
            skiff_tree::remove_dir_all(&aside)
        };
        tokio::task::spawn_blocking(remove).await?
    }
}

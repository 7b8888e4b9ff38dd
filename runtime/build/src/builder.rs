//! `Builder`: the image builder's data directory, which holds images, layers, the build cache and a working directory
//! per process.
//!
//! Processes share everything except their working directories. A crashed build leaves no mounts or processes, because
//! its namespaces and containers die with it; the next build removes its files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_runtime::image::LayerRecord;
use skiff_runtime::owned::ProcessDir;
use skiff_runtime::{ImageStore, Runtime, RuntimeConfig, private};

use crate::cache::{Cache, CacheEntry};
use crate::error::{Error, Result};

/// Cache entries and their layers are pruned after being unused for this long.
const CACHE_TTL: Duration = Duration::from_secs(14 * 24 * 3600);

/// An open build data directory.
pub struct Builder {
    dir: PathBuf,
    runtime: Runtime,
    pub(crate) cache: Cache,
    process_dir: ProcessDir,
}

impl Builder {
    /// Opens or creates the directory. `insecure` lists registries (`host:port`) to access without TLS.
    ///
    /// # Errors
    /// Fails if the directory or the cgroups are not writable; this needs root.
    pub fn open(dir: &Path, insecure: &[String]) -> Result<Builder> {
        private::dir(dir).map_err(Error::io("make", dir))?;
        let dir = dir.canonicalize().map_err(Error::io("open", dir))?;

        let run_dir = dir.join("run");
        private::dir(&run_dir).map_err(Error::io("make", &run_dir))?;
        let sweep = |stale_dir: &Path| Runtime::sweep(stale_dir).map_err(std::io::Error::other);
        let process_dir =
            ProcessDir::create_in(&run_dir, sweep).map_err(Error::io("create a working directory in", &run_dir))?;

        let name = process_dir.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let runtime = Runtime::open(RuntimeConfig {
            state_dir: process_dir.path().to_owned(),
            image_dir: dir.join("images"),
            cgroup_parent: format!("/skiff-build-{name}"),
            insecure_registries: insecure.to_vec(),
        })?;
        runtime.images().trust(dir.join("registries"));

        let cache = Cache::open(&dir.join("cache"))?;
        let digests = dir.join("digests");
        fs::create_dir_all(&digests).map_err(Error::io("make", &digests))?;

        Ok(Builder { dir, runtime, cache, process_dir })
    }

    /// Returns the store of built and pulled images.
    pub fn images(&self) -> &ImageStore {
        self.runtime.images()
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns the directory for `RUN --mount=type=cache`.
    pub(crate) fn caches(&self) -> PathBuf {
        self.dir.join("mounts")
    }

    /// Returns the directory of the context digest caches.
    pub(crate) fn digest_cache_dir(&self) -> PathBuf {
        self.dir.join("digests")
    }

    /// Syncs new layers to disk and marks their cache entries as durable.
    pub(crate) fn sync_cache(&self, new_entries: &mut Vec<(String, CacheEntry)>) -> Result<()> {
        if new_entries.is_empty() {
            return Ok(());
        }
        self.images().sync()?;
        for (key, entry) in new_entries.drain(..) {
            self.cache.put(&key, &CacheEntry { boot: None, ..entry })?;
        }
        Ok(())
    }

    /// Prunes long-unused cache data. No layers are removed while another build is running.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn prune(&self) -> Result<()> {
        let cached_layers: Vec<LayerRecord> = self.cache.prune(CACHE_TTL)?;
        self.images().collect_except(&cached_layers)?;

        for context in find_unused(&self.digest_cache_dir())? {
            // Losing it only causes the context to be hashed again.
            let _ = fs::remove_file(context);
        }

        for cache_dir in fs::read_dir(self.caches()).into_iter().flatten().flatten() {
            for cache in find_unused(&cache_dir.path())? {
                let lock = File::open(&cache).map_err(Error::io("open", &cache))?;
                if lock.try_lock().is_ok() {
                    skiff_runtime::remove_dir_all(&cache).map_err(Error::io("remove", &cache))?;
                }
            }
        }
        Ok(())
    }
}

/// Lists the entries of a directory that have been unused for too long.
fn find_unused(dir: &Path) -> Result<Vec<PathBuf>> {
    let is_old = |entry: &fs::DirEntry| {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > CACHE_TTL))
    };
    let entries = fs::read_dir(dir).map_err(Error::io("list", dir))?.flatten();
    Ok(entries.filter(is_old).map(|entry| entry.path()).collect())
}

impl Drop for Builder {
    fn drop(&mut self) {
        // Kill the containers of an interrupted build. The next build removes any leftovers.
        let _ = Runtime::sweep(self.process_dir.path());
        let _ = skiff_runtime::remove_dir_all(self.process_dir.path());
    }
}

//! `Builder`: the image builder's data directory, which holds images, layers, the build cache and a working directory
//! per process.
//!
//! Processes share everything except their working directories. A crashed build leaves no mounts or processes, because
//! its namespaces and containers die with it; the next build removes its files.

use crate::cache::{Cache, CacheEntry};
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::sandbox::Sandbox;
use parking_lot::Mutex;
use skiff_runtime::image::{LayerCompression, LayerRecord};
use skiff_runtime::owned::ProcessDir;
use skiff_runtime::{ImageStore, Runtime, RuntimeConfig, private};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

/// A smaller layer waits for the sync at the end of its build.
const EARLY_SYNC_BYTES_MIN: u64 = 8 << 20;

/// An open build data directory.
pub struct Builder {
    dir: PathBuf,
    runtime: Runtime,
    images: ImageStore,
    pub(crate) cache: Cache,
    /// The cache entries whose layers may not be on disk yet.
    pub(crate) new_entries: Mutex<Vec<(String, CacheEntry)>>,
    /// The syncs that run beside the next steps.
    early_syncs: Mutex<Vec<JoinHandle<skiff_runtime::Result<()>>>>,
    process_dir: ProcessDir,
    /// Set for a build in the cluster.
    pub(crate) sandbox: Option<Sandbox>,
}

impl Builder {
    /// Opens or creates the directory. `insecure` lists registries (`host:port`) to access without TLS.
    ///
    /// # Errors
    /// Fails if the directory or the cgroups are not writable; this needs root.
    pub fn open(dir: &Path, insecure: &[String]) -> Result<Builder> {
        Builder::open_in(dir, insecure, None)
    }

    pub(crate) fn open_in(dir: &Path, insecure: &[String], sandbox: Option<Sandbox>) -> Result<Builder> {
        private::dir(dir).map_err(Error::io("make", dir))?;
        let dir = dir.canonicalize().map_err(Error::io("open", dir))?;

        let run_dir = dir.join("run");
        private::dir(&run_dir).map_err(Error::io("make", &run_dir))?;
        let sweep = |stale_dir: &Path| Runtime::sweep(stale_dir).map_err(std::io::Error::other);
        let process_dir =
            ProcessDir::create_in(&run_dir, sweep).map_err(Error::io("create a working directory in", &run_dir))?;

        let name = process_dir.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let config = RuntimeConfig {
            state_dir: process_dir.path().to_owned(),
            image_dir: dir.join("images"),
            cgroup_parent: format!("/skiff-build-{name}"),
            insecure_registries: insecure.to_vec(),
        };
        let runtime = match &sandbox {
            Some(sandbox) => Runtime::open_in(config, sandbox.cgroup().child("steps"))?,
            None => Runtime::open(config)?,
        };
        runtime.images().trust(dir.join("registries"));

        // A local image may be exported to any runtime.
        let compression = if sandbox.is_some() { LayerCompression::Zstd } else { LayerCompression::Gzip };
        let images = runtime.images().with_compression(compression);

        let cache = Cache::open(&dir.join("cache"))?;
        let digests = dir.join("digests");
        fs::create_dir_all(&digests).map_err(Error::io("make", &digests))?;

        Ok(Builder {
            dir,
            runtime,
            images,
            cache,
            new_entries: Mutex::default(),
            early_syncs: Mutex::default(),
            process_dir,
            sandbox,
        })
    }

    /// Returns the store of built and pulled images.
    pub fn images(&self) -> &ImageStore {
        &self.images
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Limits the CPU weight and the memory of builds. The result watches the other limits.
    pub fn limit(&self, timeout: Duration) -> Result<Limits> {
        let (cgroup, outermost) = match &self.sandbox {
            Some(sandbox) => (sandbox.cgroup(), &sandbox.pod_cgroup),
            None => (self.runtime.cgroup().clone(), self.runtime.cgroup()),
        };
        Limits::apply(&cgroup, outermost.clone(), self.dir.clone(), timeout)
    }

    /// Returns the directory with the `hosts` and `resolv.conf` of steps.
    pub(crate) fn etc(&self) -> &Path {
        self.sandbox.as_ref().map_or(Path::new("/etc"), |sandbox| &sandbox.etc)
    }

    /// Returns the directory for `RUN --mount=type=cache`.
    pub(crate) fn caches(&self) -> PathBuf {
        self.dir.join("mounts")
    }

    /// Returns the directory of the context digest caches.
    pub(crate) fn digest_cache_dir(&self) -> PathBuf {
        self.dir.join("digests")
    }

    /// Returns the file with the measured sizes of the cache's items.
    pub(crate) fn sizes_file(&self) -> PathBuf {
        self.dir.join("cache-sizes.json")
    }

    /// Starts to write a large layer to disk, so that the end of the build has less to wait for.
    pub(crate) fn start_sync(&self, layer: &LayerRecord) {
        let mut syncs = self.early_syncs.lock();
        if self.images.blob_bytes(&layer.blob) >= Some(EARLY_SYNC_BYTES_MIN)
            && syncs.iter().all(JoinHandle::is_finished)
        {
            let store = self.images.clone();
            syncs.push(std::thread::spawn(move || store.sync()));
        }
    }

    /// Syncs new layers to disk and marks their cache entries as durable.
    pub(crate) fn sync_cache(&self) -> Result<()> {
        let mut new_entries = self.new_entries.lock();
        if new_entries.is_empty() {
            return Ok(());
        }

        // The kernel reports a write error only once.
        for sync in self.early_syncs.lock().drain(..) {
            sync.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        self.images().sync()?;

        for (key, entry) in new_entries.drain(..) {
            self.cache.put(&key, &CacheEntry { boot: None, ..entry })?;
        }
        Ok(())
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        // Kill the containers of an interrupted build. The next build removes any leftovers.
        let _ = Runtime::sweep(self.process_dir.path());
        let _ = skiff_runtime::remove_dir_all(self.process_dir.path());
    }
}

//! Where builds happen on this machine: images and their layers, the cache, and a place of its own for each process.
//!
//! Processes share everything but that place. One that dies leaves no mount and no process, since namespaces and containers end with it; the next build clears
//! away the files that are left.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_runtime::image::LayerRecord;
use skiff_runtime::owned::OwnDir;
use skiff_runtime::{ImageStore, Runtime, RuntimeConfig, private};

use crate::cache::{Cache, Entry};
use crate::error::{Error, Result};

/// Steps that no build has asked for in this time are forgotten, with their layers.
const KEPT: Duration = Duration::from_secs(14 * 24 * 3600);

/// A directory for builds.
pub struct Builder {
    dir: PathBuf,
    runtime: Runtime,
    pub(crate) cache: Cache,
    own: OwnDir,
}

impl Builder {
    /// Opens a directory, making it when absent. `insecure`: registries (`host:port`) that are spoken to without TLS.
    ///
    /// # Errors
    /// The directory or the control groups cannot be written; this needs root.
    pub fn open(dir: &Path, insecure: &[String]) -> Result<Builder> {
        private::dir(dir).map_err(Error::io("make", dir))?;
        let dir = dir.canonicalize().map_err(Error::io("open", dir))?;
        let places = dir.join("run");
        private::dir(&places).map_err(Error::io("make", &places))?;
        let clear = |left: &Path| Runtime::sweep(left).map_err(std::io::Error::other);
        let own = OwnDir::among(&places, clear).map_err(Error::io("make a place in", &places))?;
        let name = own.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let runtime = Runtime::open(RuntimeConfig {
            state_dir: own.path().to_owned(),
            image_dir: dir.join("images"),
            cgroup_parent: format!("/skiff-build-{name}"),
            insecure_registries: insecure.to_vec(),
        })?;
        runtime.images().trust(dir.join("registries"));
        let cache = Cache::open(&dir.join("cache"))?;
        let digests = dir.join("digests");
        fs::create_dir_all(&digests).map_err(Error::io("make", &digests))?;
        Ok(Builder { dir, runtime, cache, own })
    }

    /// Images that were built and fetched.
    pub fn images(&self) -> &ImageStore {
        self.runtime.images()
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Where `RUN --mount=type=cache` keeps its directories.
    pub(crate) fn caches(&self) -> PathBuf {
        self.dir.join("mounts")
    }

    /// Where digests of contexts' files are kept.
    pub(crate) fn known_files(&self) -> PathBuf {
        self.dir.join("digests")
    }

    /// Sees to it that what was made is on the disk, and says so in the cache.
    pub(crate) fn settle(&self, made: &mut Vec<(String, Entry)>) -> Result<()> {
        if made.is_empty() {
            return Ok(());
        }
        self.images().sync()?;
        for (key, entry) in made.drain(..) {
            self.cache.put(&key, &Entry { boot: None, ..entry })?;
        }
        Ok(())
    }

    /// Forgets what has been of no use for long. Nothing goes while another build is at work.
    ///
    /// # Errors
    /// Something cannot be removed.
    pub fn tidy(&self) -> Result<()> {
        let kept: Vec<LayerRecord> = self.cache.prune(KEPT)?;
        self.images().collect_but(&kept)?;
        for context in unused(&self.known_files())? {
            // It is only read again then.
            let _ = fs::remove_file(context);
        }
        for caches in fs::read_dir(self.caches()).into_iter().flatten().flatten() {
            for cache in unused(&caches.path())? {
                let lock = File::open(&cache).map_err(Error::io("open", &cache))?;
                if lock.try_lock().is_ok() {
                    fs::remove_dir_all(&cache).map_err(Error::io("remove", &cache))?;
                }
            }
        }
        Ok(())
    }
}

/// What lies in a directory and was neither used nor changed for long.
fn unused(dir: &Path) -> Result<Vec<PathBuf>> {
    let is_old = |entry: &fs::DirEntry| {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > KEPT))
    };
    let entries = fs::read_dir(dir).map_err(Error::io("list", dir))?.flatten();
    Ok(entries.filter(is_old).map(|entry| entry.path()).collect())
}

impl Drop for Builder {
    fn drop(&mut self) {
        // Containers of a build that was interrupted end here; what stays is the next one's to clear.
        let _ = Runtime::sweep(self.own.path());
        let _ = fs::remove_dir_all(self.own.path());
    }
}

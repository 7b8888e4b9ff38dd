//! Container runtime configuration and state shared by all handles, and functions that read or kill a pod from its
//! on-disk records.

use super::launcher::Launcher;
use super::limiter::ConcurrencyLimiter;
use super::qos_classes::QosClasses;
use crate::cgroup::Cgroup;
use crate::helper::{HelperConfig, HelperRecord, RECORD_FILE};
use crate::image::ImageStore;
use crate::trash::Trash;
use std::fs;
use std::path::{Path, PathBuf};

/// A container's specification in its directory.
pub(super) const SPEC_FILE: &str = "spec.json";

/// Directories, cgroup and registry settings of a runtime.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Records, sockets and writable layers of pods; need not survive a reboot. One runtime per directory.
    pub state_dir: PathBuf,
    /// Images and their layers, on any file system that supports overlayfs.
    pub image_dir: PathBuf,
    /// Name of the cgroup that holds everything created here; see [`Cgroup::parent`].
    pub cgroup_parent: String,
    /// Registries (`host:port`) accessed without TLS, in addition to localhost.
    pub insecure_registries: Vec<String>,
}

pub(super) struct Inner {
    pub config: RuntimeConfig,
    pub images: ImageStore,
    pub cgroup: Cgroup,
    pub launcher: Launcher,
    pub trash: Trash,
    pub limiter: ConcurrencyLimiter,
    pub classes: QosClasses,
    pub huge_pages: Vec<(u64, u64)>,
}

/// Kills a pod without involving its helper.
pub(super) fn kill_pod(dir: &Path, config: &HelperConfig) {
    if let Some(record) = read_json::<HelperRecord>(&dir.join(RECORD_FILE))
        && record.alive()
    {
        // SAFETY: kill takes no pointers; boot id and start time confirm that this is the process we started.
        unsafe { libc::kill(record.pid, libc::SIGKILL) };
    }
    config.cgroup.kill_children();
}

pub(super) fn read_json<T: serde::de::DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

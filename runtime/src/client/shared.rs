//! What the handles of one runtime share: where it keeps things, and how a pod is read and ended by what is on record.

use std::fs;
use std::path::{Path, PathBuf};

use super::classes::Classes;
use super::turns::Turns;
use crate::cgroup::Cgroup;
use crate::helper::{HelperConfig, HelperRecord, RECORD_FILE};
use crate::image::ImageStore;

/// A container's specification in its directory.
pub(super) const SPEC_FILE: &str = "spec.json";

/// Where a runtime keeps things.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Records, sockets and writable layers of pods; may be lost with a reboot. One runtime a directory.
    pub state_dir: PathBuf,
    /// Images and their layers. On the same or another disk, but one that can carry overlays.
    pub image_dir: PathBuf,
    /// Name of the cgroup that holds everything created here; see [`Cgroup::parent`].
    pub cgroup_parent: String,
    /// Registries (`host:port`) that are spoken to without TLS, beside localhost.
    pub insecure_registries: Vec<String>,
}

pub(super) struct Inner {
    pub config: RuntimeConfig,
    pub images: ImageStore,
    pub cgroup: Cgroup,
    pub turns: Turns,
    pub classes: Classes,
    pub huge_pages: Vec<(u64, u64)>,
}

/// Ends a pod without its helper's help.
pub(super) fn kill_pod(dir: &Path, config: &HelperConfig) {
    if let Some(record) = read_json::<HelperRecord>(&dir.join(RECORD_FILE))
        && record.alive()
    {
        // SAFETY: kill takes no pointers; boot id and start time say that the process is the one that we started.
        unsafe { libc::kill(record.pid, libc::SIGKILL) };
    }
    config.cgroup.kill_children();
}

pub(super) fn read_json<T: serde::de::DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

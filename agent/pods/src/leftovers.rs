//! Files of pods that nobody knows any more: an agent was killed while it removed them, or a power cut took their record.

use std::fs;
use std::path::{Path, PathBuf};

use crate::context::PodsConfig;

/// Directories of pods and of their logs, but for those whose UID `is_known`.
pub fn find(config: &PodsConfig, is_known: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let below = |dir: &Path, parts: usize| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let is_left = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let is_unknown = name.to_string_lossy().splitn(parts, '_').nth(parts - 1).is_some_and(|uid| !is_known(uid));
            is_unknown && entry.file_type().is_ok_and(|kind| kind.is_dir())
        };
        entries.filter(is_left).map(|entry| entry.path()).collect::<Vec<_>>()
    };
    // `UID`, and `NAMESPACE_NAME_UID`.
    let logs = below(&config.log_dir, 3).into_iter().filter(|dir| holds_only_logs(dir));
    below(&config.root_dir, 1).into_iter().chain(logs).collect()
}

/// Whether a directory holds only `CONTAINER/ATTEMPT.log*`. The data directory may have had a `logs` of its owner's before.
fn holds_only_logs(pod: &Path) -> bool {
    let all = |dir: &Path, is_ours: &dyn Fn(fs::DirEntry) -> bool| {
        fs::read_dir(dir).is_ok_and(|entries| entries.flatten().all(is_ours))
    };
    let is_log = |file: fs::DirEntry| {
        let name = file.file_name();
        name.to_string_lossy().split_once(".log").is_some_and(|(attempt, _)| attempt.parse::<u32>().is_ok())
    };
    all(pod, &|container| all(&container.path(), &is_log))
}

/// Never one in which something is mounted: those files are not the pod's.
pub fn remove(dirs: &[PathBuf]) {
    let Ok(mounts) = fs::read("/proc/self/mountinfo") else { return };
    let mounts = String::from_utf8_lossy(&mounts);
    for dir in dirs {
        if mounts.contains(&*dir.file_name().unwrap_or_default().to_string_lossy()) {
            tracing::warn!(dir = %dir.display(), "files of a pod that is gone stay until nothing is mounted among them");
        } else if let Err(error) = fs::remove_dir_all(dir) {
            tracing::warn!(dir = %dir.display(), "remove the files of a pod that is gone: {error}");
        }
    }
}

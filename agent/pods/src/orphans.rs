//! Cleanup of orphaned pod directories, left when an agent was killed during removal or a power failure lost the pod's
//! record.

use crate::context::{Context, PodsConfig};
use crate::storage::exposed;
use skiff_base::mountinfo::{self, Mount};
use std::fs;
use std::path::{Path, PathBuf};

/// Finds pod and log directories whose UID is not known.
pub fn find(config: &PodsConfig, is_known: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let orphans_in = |dir: &Path, name_parts: usize| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let is_orphan = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let is_unknown =
                name.to_string_lossy().splitn(name_parts, '_').nth(name_parts - 1).is_some_and(|uid| !is_known(uid));
            is_unknown && entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_symlink() && name_parts > 1)
        };
        entries.filter(is_orphan).map(|entry| entry.path()).collect::<Vec<_>>()
    };
    // `UID`, and `NAMESPACE_NAME_UID`.
    let logs = orphans_in(&config.log_dir, 3)
        .into_iter()
        .filter(|dir| is_link_to_logs(dir) || !dir.is_symlink() && holds_only_logs(dir));
    orphans_in(&config.root_dir, 1).into_iter().chain(logs).collect()
}

/// Whether this is a link to `pods/` and its own name, as made for `/var/log/pods`.
fn is_link_to_logs(path: &Path) -> bool {
    path.read_link().is_ok_and(|target| target.ends_with(Path::new("pods").join(path.file_name().unwrap_or_default())))
}

/// Whether a directory holds only `CONTAINER/ATTEMPT.log*`. The data directory may have had an unrelated `logs`
/// directory before.
fn holds_only_logs(pod_dir: &Path) -> bool {
    let has_only = |dir: &Path, is_expected: &dyn Fn(fs::DirEntry) -> bool| {
        fs::read_dir(dir).is_ok_and(|entries| entries.flatten().all(is_expected))
    };
    let is_log = |file: fs::DirEntry| {
        let name = file.file_name();
        name.to_string_lossy().split_once(".log").is_some_and(|(attempt, _)| attempt.parse::<u32>().is_ok())
    };
    has_only(pod_dir, &|container| has_only(&container.path(), &is_log))
}

/// Removes the directories, except those that contain a mount, whose files do not belong to the pod.
pub fn remove(ctx: &Context, dirs: &[PathBuf]) {
    for dir in dirs {
        exposed::remove(&ctx.deps.mounts.dir, dir);
    }

    let remove = |dir: &Path| {
        if dir.starts_with(&ctx.config.log_dir) {
            ctx.config.var_log.remove(dir, |dir| skiff_tree::remove_dir_all(dir))
        } else {
            skiff_tree::remove_dir_all(dir)
        }
    };

    let Ok(mounts) = mountinfo::read() else { return };
    for dir in dirs {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        if mounts.iter().any(|mount| involves(mount, &name)) {
            tracing::warn!(dir = %dir.display(), "not removing orphaned pod directory while it contains mounts");
        } else if let Err(error) = remove(dir) {
            tracing::warn!(dir = %dir.display(), "failed to remove orphaned pod directory: {error}");
        } else {
            tracing::info!(dir = %dir.display(), "deleted a pod's directory: the pod is not assigned to this node");
        }
    }
}

/// Whether a directory is the target of a mount, its source, or a layer of an overlay.
fn involves(mount: &Mount, dir_name: &str) -> bool {
    [&mount.point, &mount.root].iter().any(|path| path.to_string_lossy().contains(dir_name))
        || mount.super_options.contains(dir_name)
}

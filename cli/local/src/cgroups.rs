//! Creates and removes the parent cgroups of a local cluster (an instance), under which its nodes create pod cgroups.
//!
//! On cgroup v1 their location depends on the process that started the instance, so the instance's record stores it for
//! later cleanup.

use anyhow::{Context, Result};
use skiff_runtime::cgroup::Cgroup;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Leaf for the processes of a cgroup v2 parent, needed only at the root of a container's hierarchy. Nodes cannot
/// create it, because they cannot see processes outside the instance's PID namespace.
const LEAF: &str = "skiff.leaf";

/// The parent cgroup of a node's pods, relative to [`bases`].
pub fn name(instance: &str, node: &str) -> String {
    format!("skiff/{instance}/{node}")
}

/// The directories below which nodes started by this process create their cgroups, one per hierarchy.
pub fn bases() -> Result<Vec<PathBuf>> {
    Ok(Cgroup::base()?.dirs.into_iter().map(|(_, dir)| dir).collect())
}

/// On cgroup v2, creates the instance's cgroup and moves the parent's processes to a leaf.
pub fn prepare(base_dirs: &[PathBuf], instance: &str) -> Result<()> {
    for base in base_dirs.iter().filter(|base| can_delegate(base)) {
        let leaf = base.join(LEAF);
        let instance_dir = base.join("skiff").join(instance);
        for dir in [&leaf, &instance_dir] {
            fs::create_dir_all(dir).with_context(|| format!("create the cgroup {}", dir.display()))?;
        }
        // Processes forked during a pass are moved in the next one.
        for _ in 0..10 {
            if move_all(base, &leaf)? == 0 {
                break;
            }
        }
        // Remove the leaf if it is empty, as when systemd runs in the container.
        let _ = fs::remove_dir(&leaf);
    }
    Ok(())
}

/// Thaws the frozen pods of an exiting instance. On cgroup v1 a frozen process ignores SIGKILL and blocks the exit of
/// its PID namespace.
pub fn thaw(base_dirs: &[PathBuf], instance: &str) {
    fn thaw_tree(dir: &Path) {
        let state = dir.join("freezer.state");
        if state.exists() {
            let _ = fs::write(state, "THAWED");
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                thaw_tree(&entry.path());
            }
        }
    }
    for base in base_dirs {
        thaw_tree(&base.join("skiff").join(instance));
    }
}

/// Whether this is a non-root cgroup v2 with controllers to delegate.
fn can_delegate(base: &Path) -> bool {
    let controllers = fs::read_to_string(base.join("cgroup.controllers")).unwrap_or_default();
    base.join("cgroup.type").exists() && !controllers.trim().is_empty()
}

/// Moves all processes from one cgroup to another and returns their number.
fn move_all(from: &Path, to: &Path) -> Result<usize> {
    let procs_path = from.join("cgroup.procs");
    let pids = fs::read_to_string(&procs_path).with_context(|| format!("read {}", procs_path.display()))?;
    for pid in pids.lines() {
        // The process may have exited.
        let _ = fs::write(to.join("cgroup.procs"), pid);
    }
    Ok(pids.lines().count())
}

/// Removes the `skiff/INSTANCE` tree under each base. After the last instance, a cgroup v2 base gets its processes back
/// from the leaf.
pub fn remove(base_dirs: &[PathBuf], instance: &str) -> Result<()> {
    for base in base_dirs {
        let skiff_dir = base.join("skiff");
        let instance_dir = skiff_dir.join(instance);
        if instance_dir.is_dir() {
            remove_tree(&instance_dir).with_context(|| format!("remove the cgroup {}", instance_dir.display()))?;
            // This fails harmlessly if other instances remain.
            if fs::remove_dir(&skiff_dir).is_ok() {
                // This fails while another tree uses the controllers, and then the leaf is still needed.
                let _ = restore_from_leaf(base);
            }
        }
    }
    Ok(())
}

fn remove_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)?.flatten() {
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    // Killed processes take a moment to leave their cgroup, and cgroup v1 has no event for that.
    for _ in 0..200 {
        match fs::remove_dir(path) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                std::thread::sleep(std::time::Duration::from_millis(10))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => return other,
        }
    }
    fs::remove_dir(path)
}

/// Reverses [`prepare`]: moves the leaf's processes back and removes the leaf.
fn restore_from_leaf(base: &Path) -> Result<()> {
    let leaf = base.join(LEAF);
    if !leaf.is_dir() {
        return Ok(());
    }

    let control = base.join("cgroup.subtree_control");
    let enabled = fs::read_to_string(&control)?;
    let disable_commands: Vec<String> = enabled.split_whitespace().map(|controller| format!("-{controller}")).collect();
    if !disable_commands.is_empty() {
        fs::write(&control, disable_commands.join(" "))?;
    }

    move_all(&leaf, base)?;
    Ok(remove_tree(&leaf)?)
}

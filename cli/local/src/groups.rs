//! The cgroups of an instance: where its nodes create those of their pods, and their removal when the nodes are gone.
//!
//! On version 1 their place depends on the process that started the instance, so the instance's record stores it for a later sweep.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use skiff_runtime::cgroup::Cgroup;

/// Holds the processes of a version 2 cgroup that has children. Only the root of a container's hierarchy needs it. Nodes would create it
/// themselves, but cannot name processes outside the instance's PID namespace.
const LEAF: &str = "skiff.leaf";

/// The cgroup in which a node of an instance keeps its pods, relative to [`bases`].
pub fn name(instance: &str, node: &str) -> String {
    format!("skiff/{instance}/{node}")
}

/// The directories below which nodes started by this process create their cgroups, one per hierarchy.
pub fn bases() -> Result<Vec<PathBuf>> {
    Ok(Cgroup::base()?.dirs.into_iter().map(|(_, dir)| dir).collect())
}

/// Creates the instance's cgroup on version 2, after moving any processes of its parent to a leaf.
pub fn make_room(groups: &[PathBuf], instance: &str) -> Result<()> {
    for base in groups.iter().filter(|base| gives_controllers(base)) {
        let (leaf, ours) = (base.join(LEAF), base.join("skiff").join(instance));
        for dir in [&leaf, &ours] {
            fs::create_dir_all(dir).with_context(|| format!("create the cgroup {}", dir.display()))?;
        }
        // What is born while others are moved is moved in the next round.
        for _ in 0..10 {
            if move_all(base, &leaf)? == 0 {
                break;
            }
        }
        // Nothing was moved, as when systemd runs in the container: then there is nothing to undo either.
        let _ = fs::remove_dir(&leaf);
    }
    Ok(())
}

/// Thaws the frozen pods of an instance that is exiting. On version 1 a frozen process ignores SIGKILL, and its PID namespace waits for it.
pub fn thaw(groups: &[PathBuf], instance: &str) {
    fn thaw_tree(dir: &Path) {
        let state = dir.join("freezer.state");
        if state.exists() {
            let _ = fs::write(state, "THAWED");
            fs::read_dir(dir).into_iter().flatten().flatten().for_each(|entry| thaw_tree(&entry.path()));
        }
    }
    groups.iter().for_each(|base| thaw_tree(&base.join("skiff").join(instance)));
}

/// Whether this is a group on version 2, other than the root, that has controllers to hand down.
fn gives_controllers(base: &Path) -> bool {
    let controllers = fs::read_to_string(base.join("cgroup.controllers")).unwrap_or_default();
    base.join("cgroup.type").exists() && !controllers.trim().is_empty()
}

/// Moves every process of a group to another; how many there were.
fn move_all(from: &Path, to: &Path) -> Result<usize> {
    let list = from.join("cgroup.procs");
    let all = fs::read_to_string(&list).with_context(|| format!("read {}", list.display()))?;
    for pid in all.lines() {
        // A process that ended meanwhile is no failure.
        let _ = fs::write(to.join("cgroup.procs"), pid);
    }
    Ok(all.lines().count())
}

/// Removes `skiff/INSTANCE` and all below it under each of these groups. With the last instance, a group on version 2 gets back what was moved to a leaf.
pub fn remove(groups: &[PathBuf], instance: &str) -> Result<()> {
    for base in groups {
        let all = base.join("skiff");
        let ours = all.join(instance);
        if ours.is_dir() {
            remove_tree(&ours).with_context(|| format!("remove the control group {}", ours.display()))?;
            // That others are in it is no error.
            if fs::remove_dir(&all).is_ok() {
                // This fails while another tree uses the controllers, and then the leaf is still needed.
                let _ = take_back(base);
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
    // Processes killed a moment ago leave their group a moment later; the kernel has no event for that in version 1.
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

/// The reverse of [`make_room`]: the leaf's processes return, and the leaf goes.
fn take_back(base: &Path) -> Result<()> {
    let leaf = base.join(LEAF);
    if !leaf.is_dir() {
        return Ok(());
    }
    let control = base.join("cgroup.subtree_control");
    let given = fs::read_to_string(&control)?;
    let back: Vec<String> = given.split_whitespace().map(|controller| format!("-{controller}")).collect();
    if !back.is_empty() {
        fs::write(&control, back.join(" "))?;
    }
    move_all(&leaf, base)?;
    Ok(remove_tree(&leaf)?)
}

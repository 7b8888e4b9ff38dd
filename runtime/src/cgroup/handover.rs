//! COMPAT(0.1): lets systemd restart a unit whose cgroup still holds that release's pods.
//!
//! That release created pods below the unit's cgroup and enabled controllers in it. cgroup v2 then rejects any new
//! process in that cgroup, including the restarted service. The pods cannot be moved: a cgroup cannot be renamed, and
//! their helpers and device filters are bound to the old directories.
//!
//! The unit therefore calls [`release`] after it stops, which saves the pods' limits and disables the controllers. The
//! new process calls [`restore`], which moves to a leaf, enables them again and writes the limits back. No pod process
//! is signalled or moved. The saved file remains until the second step is complete, so either can be interrupted and
//! repeated.

use super::layout::{LEAF, own_unified};
use super::{Cgroup, read_keyed, write};
use crate::error::{Context, Result, on};
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Holds one file per released unit. Like the cgroups, it does not survive a reboot.
const SAVED_DIR: &str = "/run/skiff/cgroup-limits";
/// The child of a delegated unit in which systemd runs `ExecStopPost`.
const CONTROL: &str = ".control";
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";
/// The files that [`Cgroup::limit`] writes, apart from those of huge pages.
const LIMITS: [&str; 7] =
    ["cpu.weight", "cpu.max", "memory.max", "memory.swap.max", "memory.high", "memory.oom.group", "pids.max"];

/// The settings of one cgroup that the kernel drops with the controllers.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Settings {
    controllers: Vec<String>,
    limits: BTreeMap<String, String>,
}

/// Settings by directory. A parent sorts before its children.
type Tree = BTreeMap<PathBuf, Settings>;

/// Makes the cgroup of the calling systemd unit accept processes again. Does nothing if it already does.
///
/// # Errors
/// The limits cannot be saved, or the kernel does not disable a controller.
pub fn release() -> Result<()> {
    let Some(current) = own_unified()? else { return Ok(()) };
    let Some(unit) = current.parent().filter(|_| current.ends_with(CONTROL)) else { return Ok(()) };
    if read_settings(unit).controllers.is_empty() {
        return Ok(());
    }

    let mut tree = Tree::new();
    for dir in subdirectories(unit).iter().filter(|dir| !dir.ends_with(CONTROL) && !dir.ends_with(LEAF)) {
        read_tree(dir, &mut tree);
    }

    let has_processes = tree.keys().any(|dir| read_keyed(&dir.join("cgroup.events"), "populated") == 1);
    tree.insert(unit.to_owned(), Settings { controllers: read_settings(unit).controllers, ..Settings::default() });
    if has_processes {
        save(unit, &tree)?;
    }

    tree.iter().rev().try_for_each(|(dir, settings)| set_controllers(dir, '-', &settings.controllers))
}

/// Restores the limits that [`release`] removed in the caller's unit. Returns whether there were any.
///
/// # Errors
/// The kernel rejects a controller or a limit; the next call tries again.
pub fn restore() -> Result<bool> {
    let Some(unit) = own_unified()? else { return Ok(false) };
    let file = saved_file(&unit);
    let Some(tree) = load(&file) else { return Ok(false) };

    Cgroup { unified: true, dirs: vec![(String::new(), unit)] }.vacate()?;
    for (dir, settings) in &tree {
        // systemd removes the empty cgroups of a stopped unit, such as that of a pod between two starts of its
        // container.
        fs::create_dir_all(dir).context(on("create cgroup", dir))?;
        settings.limits.iter().try_for_each(|(name, value)| write(&dir.join(name), value))?;
        set_controllers(dir, '+', &settings.controllers)?;
    }

    fs::remove_file(&file).context(on("remove", &file))?;
    Ok(true)
}

fn saved_file(unit: &Path) -> PathBuf {
    Path::new(SAVED_DIR).join(format!("{}.json", unit.to_string_lossy().replace('/', "_")))
}

fn load(file: &Path) -> Option<Tree> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

fn save(unit: &Path, tree: &Tree) -> Result<()> {
    let file = saved_file(unit);
    // After an interrupted step the kernel holds only part of the settings, and the earlier file holds all.
    let saved = load(&file).unwrap_or_default();
    let merged: BTreeMap<_, _> = tree.iter().chain(&saved).collect();

    let temp_path = file.with_extension("tmp");
    let store = || -> io::Result<()> {
        fs::create_dir_all(SAVED_DIR)?;
        AtomicFile::new(&file, Durability::Unsynced).via(temp_path).mode(0o600).write(&serde_json::to_vec(&merged)?)
    };
    store().context(on("save the limits of pods to", &file))
}

/// Enables (`+`) or disables (`-`) controllers for the children of a cgroup.
fn set_controllers(dir: &Path, sign: char, controllers: &[String]) -> Result<()> {
    controllers.iter().try_for_each(|name| write(&dir.join(SUBTREE_CONTROL), &format!("{sign}{name}")))
}

fn read_tree(root: &Path, tree: &mut Tree) {
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        pending.extend(subdirectories(&dir));
        tree.insert(dir.clone(), read_settings(&dir));
    }
}

fn read_settings(dir: &Path) -> Settings {
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default().trim().to_owned();
    let names =
        fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let is_limit =
        |name: &String| LIMITS.contains(&name.as_str()) || (name.starts_with("hugetlb.") && name.ends_with(".max"));
    Settings {
        controllers: read(SUBTREE_CONTROL).split_whitespace().map(str::to_owned).collect(),
        limits: names.filter(is_limit).map(|name| (name.clone(), read(&name))).collect(),
    }
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

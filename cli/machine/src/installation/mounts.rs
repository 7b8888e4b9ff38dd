//! Reads the mount table, and deletes directory trees without entering a mount.

use anyhow::Context as _;
use skiff_runtime::durable::unescape_mount_path as unescape;
use std::fs;
use std::path::{Path, PathBuf};

/// A line of proc_pid_mountinfo(5).
#[derive(Debug)]
pub struct Mount {
    id: Vec<u8>,
    parent: Vec<u8>,
    device: Vec<u8>,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    pub point: PathBuf,
}

pub fn read() -> anyhow::Result<Vec<Mount>> {
    Ok(parse(&fs::read("/proc/self/mountinfo").context("reading /proc/self/mountinfo")?))
}

fn parse(table: &[u8]) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let [id, parent, device, root, point, ..] = line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Mount {
            id: id.into(),
            parent: parent.into(),
            device: device.into(),
            root: unescape(root),
            point: unescape(point),
        })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

impl Mount {
    /// Whether this binds a directory onto itself, as the agent does to share the kubelet directory.
    pub fn is_self_bind(&self, all_mounts: &[Mount]) -> bool {
        all_mounts.iter().filter(|parent| parent.id == self.parent && parent.device == self.device).any(|parent| {
            self.point.strip_prefix(&parent.point).is_ok_and(|relative| parent.root.join(relative) == self.root)
        })
    }
}

/// Deletes files, but no mount point, nothing below one and nothing in a list. Symbolic links are not followed.
pub struct Remover {
    keep: Vec<PathBuf>,
}

impl Remover {
    pub fn new(keep: &[PathBuf]) -> anyhow::Result<Remover> {
        let keep = keep.iter().map(|path| resolve_parent(path)).chain(keep.iter().flat_map(fs::canonicalize));
        Ok(Remover { keep: keep.chain(read()?.into_iter().map(|mount| mount.point)).collect() })
    }

    pub fn remove(&self, path: &Path) -> anyhow::Result<()> {
        self.remove_resolved(&resolve_parent(path))
    }

    fn remove_resolved(&self, path: &Path) -> anyhow::Result<()> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
        let removed = if self.keep.iter().any(|protected| protected == path) {
            Ok(())
        } else if !metadata.is_dir() {
            fs::remove_file(path)
        } else if self.keep.iter().any(|protected| protected.starts_with(path)) {
            entries(path).iter().try_for_each(|entry| self.remove_resolved(entry))?;
            remove_if_empty(path);
            Ok(())
        } else {
            skiff_runtime::remove_dir_all(path)
        };
        removed.with_context(|| format!("removing {}", path.display()))
    }

    /// Deletes only what holds no data: sockets, empty files and then empty directories.
    pub fn prune(&self, path: &Path) {
        let path = resolve_parent(path);
        match path.symlink_metadata() {
            _ if self.keep.contains(&path) => {}
            Ok(metadata) if metadata.is_dir() => {
                for entry in &entries(&path) {
                    self.prune(entry);
                }
                remove_if_empty(&path);
            }
            Ok(metadata) if metadata.len() == 0 => {
                let _ = fs::remove_file(&path);
            }
            _ => {}
        }
    }
}

/// The path as the mount table spells it.
fn resolve_parent(path: &Path) -> PathBuf {
    let resolved = path.parent().and_then(|parent| Some(parent.canonicalize().ok()?.join(path.file_name()?)));
    resolved.unwrap_or(path.into())
}

pub fn remove_if_empty(dir: &Path) {
    let _ = fs::remove_dir(dir);
}

/// The entries of a directory, sorted. Empty if it cannot be read.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    entries.sort();
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_a_bind_onto_itself_from_other_mounts() {
        let table = b"1 0 8:1 /sub /var rw\n2 1 8:1 /sub/a\\040b\\134 /var/a\\040b\\134 rw\n3 1 8:1 /x /var/c rw\n4 1 8:2 /sub/d /var/d rw\n";
        let mounts = parse(table);

        assert_eq!(mounts[1].point, Path::new("/var/a b\\"));
        assert_eq!(
            mounts.iter().map(|mount| mount.is_self_bind(&mounts)).collect::<Vec<_>>(),
            [false, true, false, false]
        );
    }
}

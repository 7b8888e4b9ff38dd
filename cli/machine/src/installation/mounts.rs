//! Reads the mount table, and deletes directory trees without entering a mount.

use anyhow::Context as _;
use skiff_base::mountinfo::{self, Mount};
use std::fs;
use std::path::{Path, PathBuf};

pub fn read() -> anyhow::Result<Vec<Mount>> {
    mountinfo::read().context("reading the mount table")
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

//! Fixes the mode and owner of an image layer's implicit directories: parents that have no tar entry, such as `tmp` in
//! a layer with only `tmp/x`.
//!
//! They must inherit the mode and owner from lower layers, but overlayfs shows those of the top layer. An unpacked
//! layer is shared by images with different lower layers, so unpacking only marks such directories, and each mount
//! corrects them in its upper directory.

use crate::sys;
use nix::fcntl::OFlag;
use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// Overlayfs hides attributes with this prefix, and unpacking drops any from an archive.
const MARK: &CStr = c"trusted.overlay.skiff_implicit";
const IMPLICIT: &[u8] = b"y";
/// The mark of an explicit directory that may have implicit ones below it.
const ANCESTOR: &[u8] = b"n";

/// Opens a directory of a layer that is being unpacked. Missing ones are created and marked.
pub fn create(root: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    let has_created = std::cell::Cell::new(false);
    let dir = sys::create_dirs_in_root(root.as_raw_fd(), path, &|dir| {
        has_created.set(true);
        mark(dir, OsStr::new("."), IMPLICIT, 0);
        Ok(())
    })?;

    if has_created.get() {
        for ancestor in path.ancestors().skip(1) {
            let ancestor = sys::open_in_root(root.as_raw_fd(), ancestor, OFlag::O_PATH)?;
            mark(&ancestor, OsStr::new("."), ANCESTOR, libc::XATTR_CREATE);
        }
    }
    Ok(dir)
}

/// Records that a directory has an entry, which may come after those of its files.
pub fn set_explicit(parent: &OwnedFd, name: &OsStr) {
    mark(parent, name, ANCESTOR, libc::XATTR_REPLACE);
}

/// Best effort: only root can set the attribute, and only root mounts layers.
fn mark(parent: &OwnedFd, name: &OsStr, value: &[u8], flags: libc::c_int) {
    let path = Path::new(&sys::fd_path(parent)).join(name);
    let Ok(path) = sys::cstring(path.as_os_str().as_encoded_bytes()) else { return };
    // SAFETY: all pointers live for the call and the length is the value's.
    unsafe { libc::lsetxattr(path.as_ptr(), MARK.as_ptr(), value.as_ptr().cast(), value.len(), flags) };
}

/// Corrects the implicit directories of `layers` (top first) in their overlay at `root`, except those present in
/// `upper`.
pub fn correct(layers: Vec<PathBuf>, upper: &Path, root: &Path) -> io::Result<()> {
    let mut inherited = inherited_dirs(layers);
    inherited.retain(|(path, _)| upper.join(path).symlink_metadata().is_err());

    for (path, metadata) in inherited {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let dir = match sys::open_in_root(File::open(root)?.as_raw_fd(), &path, flags) {
            // An earlier mount with the same upper directory has deleted it.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => continue,
            dir => File::from(dir?),
        };
        fchown(&dir, Some(metadata.uid()), Some(metadata.gid()))?;
        dir.set_permissions(metadata.permissions())?;
    }
    Ok(())
}

/// Each directory that is implicit in its top layer and differs in the nearest layer with an entry for it.
fn inherited_dirs(layers: Vec<PathBuf>) -> Vec<(PathBuf, Metadata)> {
    let mut inherited = Vec::new();
    let mut pending = vec![(PathBuf::new(), layers)];
    while let Some((path, stack)) = pending.pop() {
        let marked = stack.iter().rev().skip(1).filter(|dir| sys::attribute(dir, MARK).is_some());
        let entries = marked.flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten());
        let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        for name in dirs.map(|entry| entry.file_name()).collect::<BTreeSet<_>>() {
            let merged = merge_dirs(&stack, &name);
            let is_explicit = |dir: &Path| sys::attribute(dir, MARK).as_deref() != Some(IMPLICIT);
            let owner = |metadata: &Metadata| (metadata.mode(), metadata.uid(), metadata.gid());
            let source = merged.iter().find(|(dir, _)| is_explicit(dir));
            if let Some((_, metadata)) = source.filter(|(_, metadata)| owner(metadata) != owner(&merged[0].1)) {
                inherited.push((path.join(&name), metadata.clone()));
            }

            pending.push((path.join(&name), merged.into_iter().map(|(dir, _)| dir).collect()));
        }
    }
    inherited
}

/// The directories that overlayfs merges for `name` in the merged directories `stack`.
fn merge_dirs(stack: &[PathBuf], name: &OsStr) -> Vec<(PathBuf, Metadata)> {
    let mut merged = Vec::new();
    for dir in stack.iter().map(|parent| parent.join(name)) {
        let Ok(metadata) = dir.symlink_metadata() else { continue };
        if !metadata.is_dir() {
            break;
        }
        let is_opaque = sys::attribute(&dir, c"trusted.overlay.opaque").is_some();
        merged.push((dir, metadata));
        if is_opaque {
            break;
        }
    }
    merged
}

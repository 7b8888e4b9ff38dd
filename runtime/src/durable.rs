//! Helpers for records of where data lives: files that survive a power cut, and the mount that holds a path.

use skiff_base::atomic::{AtomicFile, Durability};
use skiff_base::mountinfo;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Replaces a private file atomically, and syncs it and its directory. A file must have one writer at a time.
///
/// # Errors
/// As for [`fs::write`].
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().to_string_lossy()));
    AtomicFile::new(path, Durability::Durable).via(unfinished).mode(0o600).write(bytes)
}

/// Returns the text of a file, or `None` if it does not exist.
///
/// # Errors
/// Any other failure to read it.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(String::from_utf8_lossy(&bytes?).into_owned())),
    }
}

/// Removes a file if it exists.
///
/// # Errors
/// Any other failure to remove it.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns the mount point of the file system that holds a path. Symbolic links are followed, and bind mounts count.
///
/// # Errors
/// The path does not exist, or the mount table cannot be read.
pub fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    Ok(mountinfo::covering(&mountinfo::read()?, &path).map_or("/".into(), |mount| mount.point.clone()))
}

//! Helpers for records of where data lives: files that survive a power cut, and the mount that holds a path.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// Replaces a private file atomically, and syncs it and its directory. A file must have one writer at a time.
///
/// # Errors
/// As for [`fs::write`].
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().to_string_lossy()));
    crate::private::write(&unfinished, bytes)?;
    File::open(&unfinished)?.sync_all()?;

    fs::rename(&unfinished, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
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
    Ok(innermost_mount(&fs::read("/proc/self/mountinfo")?, &path))
}

fn innermost_mount(table: &[u8], path: &Path) -> PathBuf {
    let fields = table.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    fields.map(unescape_mount_path).filter(|point| path.starts_with(point)).max().unwrap_or("/".into())
}

/// Decodes a path of proc_pid_mountinfo(5), in which the kernel writes white space and backslashes as `\ooo`.
pub fn unescape_mount_path(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.push(digits.iter().fold(0, |byte: u8, digit| byte << 3 | digit & 7));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

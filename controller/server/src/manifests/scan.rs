//! Lists the manifest files of a directory tree, with stamps that reveal changes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A file's inode, size and change time, or why it cannot be listed. Unlike the modification time, the change time
/// cannot be preserved by a copy.
pub type Stamp = Result<(u64, u64, i64, i64), String>;

/// Follows symbolic links, and skips hidden entries and other extensions, which covers editors' temporary files.
pub fn scan(root: &Path) -> BTreeMap<PathBuf, Stamp> {
    let mut stamps = BTreeMap::new();
    let mut visited = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        // A link can lead back to a parent.
        let identity = directory.metadata().map(|meta| (meta.dev(), meta.ino()));
        let Some(identity) = identity.ok().filter(|identity| !visited.contains(identity)) else { continue };
        visited.push(identity);

        let entries = match std::fs::read_dir(&directory) {
            Ok(entries) => entries,
            Err(error) => {
                stamps.insert(directory, Err(error.to_string()));
                continue;
            }
        };
        for entry in entries.flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }

            let path = entry.path();
            let extension = path.extension().unwrap_or_default();
            let stamp = match std::fs::metadata(&path) {
                Ok(meta) if meta.is_dir() => {
                    directories.push(path);
                    continue;
                }
                _ if !["yaml", "yml", "json"].iter().any(|supported| extension.eq_ignore_ascii_case(supported)) => {
                    continue;
                }
                Ok(meta) if meta.is_file() => Ok((meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec())),
                Ok(_) => Err("not a regular file".into()),
                Err(error) => Err(error.to_string()),
            };
            stamps.insert(path, stamp);
        }
    }
    stamps
}

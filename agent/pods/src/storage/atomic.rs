//! Atomic updates of the files in configMap, secret, downwardAPI and projected volumes, like the kubelet's atomic
//! writer.
//!
//! The files are in a hidden directory. `..data` links to it, and every visible name links through `..data`, so
//! renaming that one link swaps all files. Programs that watch ConfigMaps rely on these names.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

const DATA: &str = "..data";

/// One file. Its content is borrowed from its ConfigMap or Secret if possible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File<'a> {
    pub bytes: Cow<'a, [u8]>,
    pub mode: u32,
    /// Root if none.
    pub owner: Option<u32>,
}

impl File<'_> {
    /// The permission bits on disk: the pod's `fsGroup` can always read.
    fn mode_with(&self, group: Option<u32>) -> u32 {
        (self.mode | group.map_or(0, |_| 0o440)) & 0o777
    }
}

/// Files by path, relative to the volume.
pub type Files<'a> = BTreeMap<&'a str, File<'a>>;

/// Replaces the directory's content with these files, owned by the `fsGroup` if set. Returns true if anything changed.
pub fn write(dir: &Path, files: &Files<'_>, group: Option<u32>) -> io::Result<bool> {
    let old = fs::read_link(dir.join(DATA)).ok();
    // Not canonicalized, because an in-memory volume is reached through a `/proc` link that only the kernel can follow.
    if old.as_ref().is_some_and(|old| has_files(&dir.join(old), files, group).unwrap_or(false)) {
        return Ok(false);
    }

    let name = unused_dir_name(dir);
    set_dir_ownership(dir, group)?;
    if let Err(error) = write_files(&dir.join(&name), files, group) {
        // Each retry would leave another copy.
        let _ = skiff_tree::remove_dir_all(dir.join(&name));
        return Err(error);
    }

    let link = dir.join("..data_tmp");
    let _ = fs::remove_file(&link);
    symlink(&name, &link)?;
    fs::rename(&link, dir.join(DATA))?;

    update_links(dir, files)?;
    if let Some(old) = old {
        let _ = skiff_tree::remove_dir_all(dir.join(old));
    }
    Ok(true)
}

fn write_files(dir: &Path, files: &Files<'_>, group: Option<u32>) -> io::Result<()> {
    fs::create_dir(dir)?;
    set_dir_ownership(dir, group)?;

    for (path, file) in files {
        let path = normalize(path);
        let missing: Vec<_> =
            path.ancestors().skip(1).map(|parent| dir.join(parent)).take_while(|parent| !parent.is_dir()).collect();
        for parent in missing.iter().rev() {
            fs::create_dir(parent)?;
            set_dir_ownership(parent, group)?;
        }
        let target = dir.join(path);
        fs::write(&target, &file.bytes)?;
        chown(&target, file.owner, group)?;
        fs::set_permissions(&target, PermissionsExt::from_mode(file.mode_with(group)))?;
    }
    Ok(())
}

/// Sets a directory's group and mode, whatever the agent's umask is.
fn set_dir_ownership(dir: &Path, group: Option<u32>) -> io::Result<()> {
    chown(dir, None, group)?;
    fs::set_permissions(dir, PermissionsExt::from_mode(0o755 | group.map_or(0, |_| libc::S_ISGID)))
}

/// Creates the visible links for top-level names, and removes stale ones.
fn update_links(dir: &Path, files: &Files<'_>) -> io::Result<()> {
    let top_level_names: std::collections::BTreeSet<PathBuf> = files
        .keys()
        .filter_map(|path| normalize(path).components().next().map(|part| PathBuf::from(part.as_os_str())))
        .collect();
    for name in &top_level_names {
        let link = dir.join(name);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA).join(name), link)?;
        }
    }

    for entry in fs::read_dir(dir)?.flatten() {
        let name = PathBuf::from(entry.file_name());
        // Entries that are not links are mount points (`mount_points`).
        let is_visible_link = entry.file_type()?.is_symlink() && !name.to_string_lossy().starts_with("..");
        if is_visible_link && !top_level_names.contains(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn unused_dir_name(dir: &Path) -> String {
    (0u64..)
        .map(|number| format!("..{number}"))
        .find(|name| fs::symlink_metadata(dir.join(name)).is_err())
        .unwrap_or_default()
}

fn normalize(path: &str) -> PathBuf {
    Path::new(path).components().filter(|part| matches!(part, std::path::Component::Normal(_))).collect()
}

/// Whether `base` has exactly these files. It reads one at a time.
fn has_files(base: &Path, files: &Files<'_>, group: Option<u32>) -> io::Result<bool> {
    let mut expected: BTreeMap<PathBuf, &File<'_>> =
        files.iter().map(|(path, file)| (base.join(normalize(path)), file)).collect();

    let mut pending_dirs = vec![base.to_owned()];
    while let Some(next) = pending_dirs.pop() {
        for entry in fs::read_dir(next)?.flatten() {
            let path = entry.path();
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                pending_dirs.push(path);
                continue;
            }

            let Some(file) = expected.remove(&path) else { return Ok(false) };
            if metadata.mode() & 0o777 != file.mode_with(group) || !has_content(&path, &file.bytes) {
                return Ok(false);
            }
        }
    }
    Ok(expected.is_empty())
}

/// Whether a file has this content. The read is bounded, even if a container has enlarged the file.
pub fn has_content(path: &Path, content: &[u8]) -> bool {
    let mut actual = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(content.len() as u64 + 1).read_to_end(&mut actual));
    read.is_ok() && actual == content
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_files_atomically() {
        let temp = skiff_test_support::temp_dir("atomic");
        let dir = temp.path().to_owned();

        let files = |pairs: &[(&'static str, &'static str)]| -> Files<'static> {
            pairs
                .iter()
                .map(|(path, text)| (*path, File { bytes: text.as_bytes().into(), mode: 0o644, owner: None }))
                .collect()
        };

        assert!(write(&dir, &files(&[("a", "1"), ("d/b", "2")]), None).unwrap());
        assert_eq!(fs::read_to_string(dir.join("d/b")).unwrap(), "2");

        let open = fs::File::open(dir.join("a")).unwrap();
        assert!(!write(&dir, &files(&[("a", "1"), ("d/b", "2")]), None).unwrap(), "nothing changed");
        assert!(write(&dir, &files(&[("a", "3"), ("../../e", "4")]), None).unwrap());
        assert_eq!(io::read_to_string(open).unwrap(), "1", "an open file keeps its old content");
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "3");
        assert_eq!(fs::read_to_string(dir.join("e")).unwrap(), "4");
        assert!(!dir.join("d").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4, "..data, its directory, a, e");
    }

    #[test]
    fn huge_file_is_not_fully_read() {
        let temp = skiff_test_support::temp_dir("atomic-sparse");
        let path = temp.path().join("path");
        fs::write(&path, "text").unwrap();
        assert!(has_content(&path, b"text"));

        fs::File::options().write(true).open(&path).unwrap().set_len(1 << 40).unwrap();
        assert!(!has_content(&path, b"text"));
    }
}

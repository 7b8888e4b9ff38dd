//! Measures a directory's disk usage, tolerating concurrent and hostile changes.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::ops::AddAssign;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Paths are limited to 4096 bytes, so deeper trees are walked relative to a new base directory.
const PATH_BYTES_MAX: usize = 2048;

/// Bytes and inodes used on a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: u64,
    pub inodes: u64,
}

impl AddAssign for DiskUsage {
    fn add_assign(&mut self, other: DiskUsage) {
        self.bytes += other.bytes;
        self.inodes += other.inodes;
    }
}

/// The usage below a directory. Holes are not counted, hard links count once and unreadable entries are skipped.
pub fn disk_usage(dir: &Path) -> DiskUsage {
    let Some(root) = open(dir) else { return DiskUsage::default() };
    let device = root.metadata().map_or(0, |metadata| metadata.dev());
    let (mut usage, mut linked) = (DiskUsage::default(), HashSet::new());
    let mut left = vec![(Rc::new(root), PathBuf::new())];
    while let Some((mut base, mut path)) = left.pop() {
        if path.as_os_str().as_bytes().len() > PATH_BYTES_MAX {
            let Some(within) = open(&reach(&base, &path)) else { continue };
            (base, path) = (Rc::new(within), PathBuf::new());
        }
        for entry in fs::read_dir(reach(&base, &path)).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let again = !metadata.is_dir() && metadata.nlink() > 1 && !linked.insert(metadata.ino());
            if again || metadata.dev() != device {
                continue;
            }
            usage += DiskUsage { bytes: metadata.blocks() * 512, inodes: 1 };
            if metadata.is_dir() {
                left.push((base.clone(), path.join(entry.file_name())));
            }
        }
    }
    usage
}

fn open(dir: &Path) -> Option<File> {
    let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    OpenOptions::new().read(true).custom_flags(flags).open(dir).ok()
}

fn reach(base: &File, path: &Path) -> PathBuf {
    Path::new("/proc/self/fd").join(base.as_raw_fd().to_string()).join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_allocated_data_once() {
        let temp = skiff_test_support::temp_dir("usage");
        let dir = temp.path().join("dir");
        fs::create_dir_all(dir.join("a")).unwrap();
        let empty = disk_usage(&dir);
        let check = |what: &str, least: u64, inodes: u64| {
            let found = disk_usage(&dir);
            let bytes = found.bytes - empty.bytes;
            assert!((least..least + 300_000).contains(&bytes), "{what}: {bytes}");
            assert_eq!(found.inodes - empty.inodes, inodes, "{what}");
        };
        fs::write(dir.join("a/file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(dir.join("a/file"), dir.join("again")).unwrap();
        std::os::unix::fs::symlink("/", dir.join("elsewhere")).unwrap();
        File::create(dir.join("hole")).unwrap().set_len(1 << 30).unwrap();
        check("a file with two names, a link, a hole", 1 << 20, 3);
        let mut deep = open(&dir).unwrap();
        for _ in 0..30 {
            let next = reach(&deep, Path::new(&"d".repeat(200)));
            fs::create_dir(&next).unwrap();
            deep = open(&next).unwrap();
        }
        fs::write(reach(&deep, Path::new("file")), vec![1; 1 << 20]).unwrap();
        check("a file nested deeper than the path length limit", 2 << 20, 34);
    }
}

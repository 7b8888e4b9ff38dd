//! Measures a directory's disk usage, tolerating concurrent and hostile changes.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::ops::AddAssign;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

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

/// The usage below a directory, which may be missing or a link. Holes are not counted, and hard links count once.
pub fn disk_usage(dir: &Path) -> DiskUsage {
    let mut usage = skiff_tree::Usage::default();
    if let Err(error) = usage.add_content(dir)
        && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
    {
        tracing::debug!(dir = %dir.display(), "counted only a part of the disk usage: {error}");
    }
    DiskUsage { bytes: usage.bytes, inodes: usage.files }
}

/// The usage of the files on the disk of `dir` that processes hold open after their deletion, and that no walk finds.
pub fn deleted_but_open(pids: &[i32], dir: &Path) -> DiskUsage {
    // A file in an overlay has another device number than its disk, but reports that disk's capacity.
    let capacity = |path: &Path| nix::sys::statvfs::statvfs(path).ok().map(|disk| disk.blocks());
    let own_capacity = capacity(dir);
    let mut seen = HashSet::new();
    let mut usage = DiskUsage::default();

    // Processes exit and close files meanwhile.
    let descriptors = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().flatten();
    for path in descriptors.map(|entry| entry.path()) {
        // Reading the link does not wait for a hung network file system.
        if path.read_link().is_ok_and(|name| name.as_os_str().as_encoded_bytes().ends_with(b" (deleted)"))
            && let Ok(file) = path.metadata()
            && file.nlink() == 0
            && capacity(&path) == own_capacity
            && seen.insert((file.dev(), file.ino()))
        {
            usage += DiskUsage { bytes: file.blocks() * 512, inodes: 1 };
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn counts_a_deleted_file_that_a_process_holds() {
        let dir = skiff_test_support::temp_dir("usage");
        let path = dir.path().join("file");
        fs::write(&path, vec![1; 1 << 20]).unwrap();
        let open = || File::open(&path).unwrap();
        let mut holder =
            std::process::Command::new("sleep").arg("600").stdin(open()).stdout(open()).stderr(open()).spawn().unwrap();
        let pids = [holder.id() as i32];

        let before = deleted_but_open(&pids, dir.path());
        fs::remove_file(&path).unwrap();
        let after = [dir.path(), Path::new("/proc")].map(|disk| deleted_but_open(&pids, disk));
        holder.kill().and_then(|()| holder.wait()).unwrap();

        assert_eq!([before.inodes, after[0].inodes, after[1].inodes], [0, 1, 0]);
        assert!(after[0].bytes >= 1 << 20);
    }

    #[test]
    fn counts_allocated_data_once() {
        let temp = skiff_test_support::temp_dir("usage");
        let dir = temp.path().join("dir");
        fs::create_dir_all(dir.join("a")).unwrap();
        let empty = disk_usage(&dir);

        let check = |label: &str, bytes_min: u64, inodes: u64| {
            let found = disk_usage(&dir);
            let bytes = found.bytes - empty.bytes;
            assert!((bytes_min..bytes_min + 300_000).contains(&bytes), "{label}: {bytes}");
            assert_eq!(found.inodes - empty.inodes, inodes, "{label}");
        };

        fs::write(dir.join("a/file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(dir.join("a/file"), dir.join("again")).unwrap();
        std::os::unix::fs::symlink("/", dir.join("elsewhere")).unwrap();
        File::create(dir.join("hole")).unwrap().set_len(1 << 30).unwrap();
        check("a file with two names, a link, a hole", 1 << 20, 3);
    }
}

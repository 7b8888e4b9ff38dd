//! Finds paths that are the same only on a file system that ignores case, as that of macOS does.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Whether one path is the other or below it on this machine, although they are spelled in different cases.
pub fn overlap_by_case(left: &Path, right: &Path) -> bool {
    let depth = left.iter().count().min(right.iter().count());
    let [left, right] = [left, right].map(|path| path.iter().take(depth).collect::<PathBuf>());
    let folded = |path: &Path| path.to_string_lossy().to_lowercase();

    left != right && folded(&left) == folded(&right) && inode(&left).is_some_and(|own| Some(own) == inode(&right))
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    path.symlink_metadata().ok().map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_spelling_of_the_same_file_overlaps() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("data"), "").unwrap();
        // A hard link stands in for a file system that ignores case.
        let ignores_case = std::fs::hard_link(path("data"), path("Data")).is_err();
        std::fs::write(path("DATA"), "").unwrap();

        for (other, expected) in
            [("Data", true), ("Data/db", true), ("data/db", false), ("DATA", ignores_case), ("logs", false)]
        {
            assert_eq!(overlap_by_case(&path("data"), &path(other)), expected, "{other}");
        }
    }
}

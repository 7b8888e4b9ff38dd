//! Discards a cache whose machine has restarted during a build.
//!
//! A build syncs its layers only at its end. After a power cut, a layer may have its name but not its contents, and the
//! same step would take it for its own result.

use std::io;
use std::path::{Path, PathBuf};

/// A file with the ID of the boot in which a build began to write.
pub struct Unsynced(PathBuf);

impl Unsynced {
    pub fn mark(cache_dir: &Path, boot_id: &str) -> io::Result<Unsynced> {
        let marker = cache_dir.join("unsynced");
        if marker.try_exists()? && std::fs::read(&marker)? != boot_id.as_bytes() {
            for entry in std::fs::read_dir(cache_dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    skiff_tree::remove_dir_all(entry.path())?;
                }
            }
        }

        std::fs::write(&marker, boot_id)?;
        Ok(Unsynced(marker))
    }

    pub fn clear(self) -> io::Result<()> {
        std::fs::remove_file(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfinished_build_of_another_boot_discards_the_cache() {
        for (has_finished, next_boot, is_kept) in [(true, "2", true), (false, "1", true), (false, "2", false)] {
            let cache = skiff_test_support::temp_dir("unsynced");
            let layer = cache.path().join("images/layers/a");
            let unsynced = Unsynced::mark(cache.path(), "1").unwrap();
            std::fs::create_dir_all(&layer).unwrap();
            if has_finished {
                unsynced.clear().unwrap();
            }

            Unsynced::mark(cache.path(), next_boot).unwrap();
            assert_eq!(layer.exists(), is_kept, "{has_finished} {next_boot}");
        }
    }
}

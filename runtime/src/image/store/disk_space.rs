//! Minimum free disk space that the image store must leave unused. A server stores the cluster state on the same disk
//! and stops when it is full.

use super::content::ImageStore;
use crate::error::{Error, Result};
use nix::sys::statvfs::statvfs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering;

/// Upper bound of the reserve.
const RESERVE_MAX: u64 = 2 << 30;

/// The reserve for a disk of `total` bytes.
fn reserve_for(total: u64) -> u64 {
    (total / 10).min(RESERVE_MAX)
}

impl ImageStore {
    /// Reserves a tenth of the disk, at most 2 GiB, which [`ImageStore::has_space`] then respects.
    pub fn reserve_default_space(&self) {
        let total = statvfs(self.dir()).map_or(0, |disk| disk.blocks() * disk.fragment_size());
        self.reserve_space(reserve_for(total));
    }

    /// Reserves a given number of bytes.
    pub fn reserve_space(&self, bytes: u64) {
        self.reserved_bytes().store(bytes, Ordering::Relaxed);
    }

    /// Whether this many bytes fit without touching the reserve. True if the free space is unknown.
    pub fn has_space(&self, bytes: u64) -> bool {
        let needed = self.reserved_bytes().load(Ordering::Relaxed).saturating_add(bytes);
        statvfs(self.dir()).map_or(true, |disk| disk.blocks_available() * disk.fragment_size() >= needed)
    }

    /// Like [`ImageStore::has_space`], but returns an error. Zero bytes always fit.
    pub(in crate::image) fn ensure_space(&self, bytes: u64) -> Result<()> {
        if bytes == 0 || self.has_space(bytes) {
            return Ok(());
        }
        let reserved = self.reserved_bytes().load(Ordering::Relaxed);
        let action = format!("store {bytes} more bytes while reserving {} MiB of free disk space", reserved >> 20);
        Err(Error::Io { what: action, source: ErrorKind::StorageFull.into() })
    }
}

/// Adds advice to an error caused by a full disk under `dir`.
pub fn explain_disk_full(error: Error, dir: &Path) -> Error {
    let is_full = error.is_disk_full();
    match error {
        Error::Io { what, source } if is_full => {
            let advice =
                "free some (`skiff image rm` removes images stored on servers), or put --data-dir on a larger disk";
            let text = format!("no space is left for images in {}; {advice}", dir.display());
            Error::Io { what, source: std::io::Error::new(source.kind(), text) }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_disk_stays_free() {
        let check = |total: u64, expected: u64| assert_eq!(reserve_for(total), expected, "{total}");
        check(10 << 30, 1 << 30);
        check(1 << 40, 2 << 30);
        check(0, 0);
    }
}

//! How much of the disk is left: a server keeps the cluster's own state on the same one, and stops when it is full.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering;

use nix::sys::statvfs::statvfs;

use super::store::ImageStore;
use crate::error::{Error, Result};

/// What images leave of a disk, at most.
const LEFT_MAX: u64 = 2 << 30;

/// Bytes of a disk of `total` that stay free.
fn left_of(total: u64) -> u64 {
    (total / 10).min(LEFT_MAX)
}

impl ImageStore {
    /// Leaves a tenth of the disk, or 2 GiB of a large one, to others: [`ImageStore::has_room`] minds it from now on.
    pub fn leave_some(&self) {
        let total = statvfs(self.dir()).map_or(0, |disk| disk.blocks() * disk.fragment_size());
        self.leave(left_of(total));
    }

    /// The same for a number of bytes.
    pub fn leave(&self, bytes: u64) {
        self.left().store(bytes, Ordering::Relaxed);
    }

    /// Whether the disk can take so many bytes more. One that does not say how full it is can.
    pub fn has_room(&self, bytes: u64) -> bool {
        let needed = self.left().load(Ordering::Relaxed).saturating_add(bytes);
        statvfs(self.dir()).map_or(true, |disk| disk.blocks_available() * disk.fragment_size() >= needed)
    }

    /// The same as an error. What needs nothing always has room.
    pub(super) fn need_room(&self, bytes: u64) -> Result<()> {
        if bytes == 0 || self.has_room(bytes) {
            return Ok(());
        }
        let left = self.left().load(Ordering::Relaxed);
        let what = format!("keep {bytes} bytes more, and leave {} MiB of the disk to others", left >> 20);
        Err(Error::Io { what, source: ErrorKind::StorageFull.into() })
    }
}

/// Says what to do, if an error means that the disk of the store in `dir` is full.
pub fn explained(error: Error, dir: &Path) -> Error {
    let is_full = error.is_disk_full();
    match error {
        Error::Io { what, source } if is_full => {
            let advice = "free some (`skiff image rm` removes what servers keep), or put --data-dir on a larger disk";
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
        let check = |total: u64, expect: u64| assert_eq!(left_of(total), expect, "{total}");
        check(10 << 30, 1 << 30);
        check(1 << 40, 2 << 30);
        check(0, 0);
    }
}

//! Keeps a backup from filling the disk that it is written to.

use crate::NewFile;
use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

/// A full disk pauses the store.
const RESERVED_BYTES_MIN: u64 = 256 << 20;
/// The margin above the threshold is 1 % of the disk, up to this.
const MARGIN_BYTES_MAX: u64 = 8 << 30;

/// Maps a disk's capacity to the free bytes below which this machine's node has disk pressure.
pub type DiskThreshold = Arc<dyn Fn(u64) -> u64 + Send + Sync>;

/// A file whose writes fail before the disk is full, or reaches the threshold.
pub struct SparingFile<'a> {
    pub file: &'a NewFile,
    pub threshold: Option<&'a DiskThreshold>,
}

/// The bytes that are free on a disk, and those that a backup leaves free.
#[allow(clippy::useless_conversion, reason = "block counts have 32 bits on macOS")]
fn free_and_reserved(disk: &Statvfs, threshold: Option<&DiskThreshold>) -> (u64, u64) {
    let capacity = u64::from(disk.blocks()).saturating_mul(disk.fragment_size());
    let margin = (capacity / 100).min(MARGIN_BYTES_MAX);
    let reserved = threshold.map_or(0, |threshold| threshold(capacity) + margin).max(RESERVED_BYTES_MIN);

    (u64::from(disk.blocks_available()).saturating_mul(disk.fragment_size()), reserved)
}

/// Whether less than twice the reserve is free, so that a backup may lack space.
pub fn is_nearly_full(dir: &Path, threshold: Option<&DiskThreshold>) -> io::Result<bool> {
    let (free, reserved) = free_and_reserved(&statvfs(dir)?, threshold);
    Ok(free / 2 < reserved)
}

impl Write for SparingFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (free, reserved) = free_and_reserved(&fstatvfs(self.file)?, self.threshold);
        if free < reserved {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!(
                    "the disk of the backup folder is almost full, and {} MiB must stay free; free space, or use another \
                 disk (--backup-dir)",
                    reserved >> 20
                ),
            ));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

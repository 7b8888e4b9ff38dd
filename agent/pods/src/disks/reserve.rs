//! A file that holds back some of a disk's space until the disk is full.

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Enough for many segments of the store's log and of a database's.
const BYTES_MAX: u64 = 256 << 20;

pub struct Reserve(PathBuf);

impl Reserve {
    pub fn of(dir: &Path) -> Reserve {
        Reserve(dir.join(".disk-reserve"))
    }

    /// The size that it should have on a disk of this capacity.
    pub fn full_bytes(capacity: u64) -> u64 {
        (capacity / 16).min(BYTES_MAX) >> 20 << 20
    }

    pub fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |file| file.len().min(file.blocks() * 512))
    }

    /// Returns false if the file system cannot hold space back, or would do so with the machine's memory.
    pub fn fill(&self, bytes: u64) -> io::Result<bool> {
        if statfs(self.0.parent().unwrap_or(&self.0))?.filesystem_type() == TMPFS_MAGIC {
            return Ok(false);
        }

        let file = File::options().write(true).create(true).truncate(false).open(&self.0)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes.cast_signed()) {
            Err(Errno::EOPNOTSUPP) => Ok(false),
            allocated => Ok(allocated.map(|()| self.bytes() >= bytes)?),
        }
    }

    pub fn shrink_to(&self, bytes: u64) -> io::Result<()> {
        let file = File::options().write(true).open(&self.0)?;
        file.set_len(bytes)?;

        // ext4 reuses freed blocks only after it has committed that change.
        file.sync_all()
    }
}

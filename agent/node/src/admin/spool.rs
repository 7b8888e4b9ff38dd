//! An unnamed file that holds the content of other files as it was when they were added.
//!
//! On XFS and Btrfs a file is added by reflink, which takes no space. That needs aligned offsets.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

pub struct Spool {
    file: File,
    block_bytes: u64,
    end: u64,
    /// The space that files without a reflink may still take.
    spare_bytes: u64,
}

impl Spool {
    pub fn create(dir: &Path, spare_bytes: u64) -> io::Result<Spool> {
        let file = File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(dir)?;
        Ok(Spool { block_bytes: file.metadata()?.blksize(), file, end: 0, spare_bytes })
    }

    /// Adds a file of `length` bytes, and returns its offset.
    pub fn add(&mut self, source: &File, length: u64) -> io::Result<u64> {
        let offset = self.end;
        let padded = length.next_multiple_of(self.block_bytes);

        if length > 0 && !self.reflink(source, length) {
            self.spare_bytes = self.spare_bytes.checked_sub(padded).ok_or(io::ErrorKind::StorageFull)?;
            self.file.seek(SeekFrom::Start(offset))?;
            io::copy(&mut source.take(length), &mut self.file)?;
        }

        self.end += padded;
        Ok(offset)
    }

    fn reflink(&self, source: &File, length: u64) -> bool {
        let src_fd = source.as_raw_fd().into();
        let range = libc::file_clone_range { src_fd, src_offset: 0, src_length: length, dest_offset: self.end };
        // SAFETY: the argument's type matches the ioctl, and both descriptors are open.
        unsafe { libc::ioctl(self.file.as_raw_fd(), libc::FICLONERANGE, &range) == 0 }
    }

    /// Reads from an offset that [`add`](Self::add) has returned. The caller knows the length.
    pub fn read_from(&self, offset: u64) -> io::Result<impl Read> {
        (&self.file).seek(SeekFrom::Start(offset))?;
        Ok(&self.file)
    }
}

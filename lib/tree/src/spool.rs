//! An unnamed file that holds the content of other files as it was when they were added.
//!
//! On XFS and Btrfs a file is added by reflink, which takes no space. That needs aligned offsets.

use skiff_tree_format::entry::Entry;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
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

    /// Adds a file's content by reflink, and returns its offset if that is possible.
    pub fn reflink(&mut self, source: &File, entry: &Entry) -> Option<u64> {
        let offset = self.end;
        let src_fd = source.as_raw_fd().into();
        let mut dest_offset = offset;

        for extent in entry.extents() {
            let src_length = extent.end - extent.start;
            let range = libc::file_clone_range { src_fd, src_offset: extent.start, src_length, dest_offset };
            // SAFETY: the argument's type matches the ioctl, and both descriptors are open.
            if unsafe { libc::ioctl(self.file.as_raw_fd(), libc::FICLONERANGE, &range) } != 0 {
                return None;
            }
            dest_offset += src_length;
            self.end = dest_offset.next_multiple_of(self.block_bytes);
        }
        Some(offset)
    }

    /// Adds a copy of a file's content, and returns its offset.
    pub fn copy(&mut self, mut source: &File, entry: &Entry) -> io::Result<u64> {
        let offset = self.allocate(entry.content_bytes())?;
        self.file.seek(SeekFrom::Start(offset))?;

        for extent in entry.extents() {
            source.seek(SeekFrom::Start(extent.start))?;
            io::copy(&mut source.take(extent.end - extent.start), &mut self.file)?;
        }
        Ok(offset)
    }

    /// Adds bytes, and returns their offset.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let offset = self.allocate(bytes.len() as u64)?;
        self.file.write_all_at(bytes, offset).map(|()| offset)
    }

    fn allocate(&mut self, length: u64) -> io::Result<u64> {
        let padded = length.next_multiple_of(self.block_bytes);
        self.spare_bytes = self.spare_bytes.checked_sub(padded).ok_or(io::ErrorKind::StorageFull)?;
        self.end += padded;
        Ok(self.end - padded)
    }

    pub fn into_file(self) -> File {
        self.file
    }
}

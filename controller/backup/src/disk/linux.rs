//! The calls about disks on Linux.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// Whether a folder, or the nearest one above it that exists, is on NFS, SMB or CephFS.
pub fn is_on_file_server(dir: &Path) -> bool {
    // Source: statfs(2).
    const MAGIC_NUMBERS: [u32; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];
    let filesystem = dir.ancestors().find_map(|dir| nix::sys::statfs::statfs(dir).ok());
    filesystem.is_some_and(|filesystem| MAGIC_NUMBERS.contains(&(filesystem.filesystem_type().0 as u32)))
}

/// Makes the next read of a synced file come from its disk.
pub fn drop_cache(file: &File) -> io::Result<()> {
    Ok(nix::fcntl::posix_fadvise(file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// Starts to write a file's new data to its disk. The final sync reports any error.
pub fn start_writeback(file: &File) {
    // SAFETY: it takes no pointers, and the descriptor is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

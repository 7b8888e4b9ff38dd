//! The calls about disks on macOS.

use std::fs::File;
use std::io;
use std::path::Path;

pub fn is_on_file_server(dir: &Path) -> bool {
    let filesystem = dir.ancestors().find_map(|dir| nix::sys::statfs::statfs(dir).ok());
    filesystem
        .is_some_and(|filesystem| ["nfs", "smbfs", "afpfs", "webdav"].contains(&filesystem.filesystem_type_name()))
}

/// macOS has no `posix_fadvise`, so a file that is read back may come from memory.
pub fn drop_cache(_: &File) -> io::Result<()> {
    Ok(())
}

/// No store shares a workstation's disk, so one large sync at the end harms nothing.
pub fn start_writeback(_: &File) {}

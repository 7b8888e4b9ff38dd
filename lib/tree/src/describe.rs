//! Describes a file on a disk.

use crate::handle::Handle;
use nix::sys::stat::FileStat;
use skiff_tree_format::entry::{Entry, Extra, Stat, Time};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub fn to_stat(stat: FileStat) -> Stat {
    Stat {
        mode: stat.st_mode,
        uid: stat.st_uid,
        gid: stat.st_gid,
        links: stat.st_nlink as _,
        size: if stat.st_mode & libc::S_IFMT == libc::S_IFREG { stat.st_size as u64 } else { 0 },
        file_system: stat.st_dev,
        inode: stat.st_ino,
        mtime: Time { seconds: stat.st_mtime, nanoseconds: stat.st_mtime_nsec },
        ctime: Time { seconds: stat.st_ctime, nanoseconds: stat.st_ctime_nsec },
    }
}

pub fn read_entry(file: &Handle, path: &Path, stat: FileStat, extents: Option<Vec<Range<u64>>>) -> io::Result<Entry> {
    let is_link = stat.st_mode & libc::S_IFMT == libc::S_IFLNK;
    let link_target = if is_link { file.link_target()?.into() } else { PathBuf::new() };
    Ok(Entry::new(path, to_stat(stat), Extra { link_target, device: stat.st_rdev, xattrs: file.xattrs()?, extents }))
}

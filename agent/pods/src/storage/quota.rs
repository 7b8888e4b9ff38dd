//! Directory size limits with file system project quotas. Each directory gets a project ID, which new files inherit.
//!
//! Source: quotactl(2), ioctl_xfs_fsgetxattr(2). ext4 and xfs use the same calls.

use nix::errno::Errno;
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Lower project IDs are left to the administrator.
const PROJECT_FIRST: u32 = 1 << 30;
const PRJQUOTA: libc::c_int = 2;
const Q_XGETQSTAT: libc::c_int = 0x5805;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
pub struct Attributes {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct Quota {
    hard_kib: u64,
    unused_fields: [u64; 4],
    inodes: u64,
    times: [u64; 2],
    valid: u32,
}

nix::ioctl_read!(get_attributes, b'X', 31, Attributes);
nix::ioctl_write_ptr!(set_attributes, b'X', 32, Attributes);

/// Sets or changes a directory's size limit.
///
/// # Errors
/// The limit cannot be enforced.
pub fn limit(path: &Path, size_bytes: u64) -> io::Result<()> {
    // Serialized, so that two directories cannot pick the same free project.
    static PROJECT_LOCK: Mutex<()> = Mutex::new(());
    let _guard = PROJECT_LOCK.lock();
    let dir = File::open(path)?;

    let mut state = [0u16; 64];
    // SAFETY: `struct fs_quota_stat` is 80 bytes, and its second 16-bit word holds the flags.
    if unsafe { quotactl(&dir, Q_XGETQSTAT, 0, &mut state) }.is_err() || state[1] & FS_QUOTA_PDQ_ENFD == 0 {
        return Err(io::Error::other("the node's agent/volumes is not on ext4 or xfs that is mounted with prjquota"));
    }

    let mut attributes = Attributes::default();
    // SAFETY: the argument type matches the ioctl, and the descriptor is open.
    unsafe { get_attributes(dir.as_raw_fd(), &mut attributes) }?;
    if attributes.project < PROJECT_FIRST {
        if fs::read_dir(path)?.next().is_some() {
            return Err(io::Error::other("it has files from before the node had quotas; copy them to a new volume"));
        }
        attributes.project = free_project(&dir)?;
        attributes.flags |= FS_XFLAG_PROJINHERIT;
        // SAFETY: as above.
        unsafe { set_attributes(dir.as_raw_fd(), &attributes) }?;
    }

    let mut quota = Quota { hard_kib: size_bytes.div_ceil(1024), valid: libc::QIF_BLIMITS, ..Quota::default() };
    // SAFETY: the argument type matches the command.
    Ok(unsafe { quotactl(&dir, libc::Q_SETQUOTA, attributes.project, &mut quota) }?)
}

/// Finds a project with no files, so IDs need not be released when a volume is deleted.
fn free_project(dir: &File) -> io::Result<u32> {
    let first = PROJECT_FIRST + (dir.metadata()?.ino() % u64::from(PROJECT_FIRST)) as u32;
    for project in first..u32::MAX {
        let mut quota = Quota::default();
        // SAFETY: the argument type matches the command.
        match unsafe { quotactl(dir, libc::Q_GETQUOTA, project, &mut quota) } {
            Ok(()) if quota.inodes > 0 => {}
            Ok(()) | Err(Errno::ENOENT) => return Ok(project),
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::Error::other("its file system has no free project ID"))
}

/// # Safety
/// `data` is at least as large as what the command reads or writes, and any bytes are valid for it.
unsafe fn quotactl<T>(dir: &File, command: libc::c_int, project: u32, data: &mut T) -> nix::Result<()> {
    let command = libc::QCMD(command, PRJQUOTA);
    let data = std::ptr::from_mut(data);
    // SAFETY: guaranteed by the caller.
    Errno::result(unsafe { libc::syscall(libc::SYS_quotactl_fd, dir.as_raw_fd(), command, project, data) }).map(drop)
}

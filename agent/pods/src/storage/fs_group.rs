//! Applies a pod's `fsGroup` ownership to a volume's existing files.
//!
//! Another pod may be using the volume, so each name is resolved once, without following links or crossing mounts. The
//! root is changed last, because `OnRootMismatch` treats it as the sign of completion.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use skiff_runtime::fd_path;

/// Each level holds two file descriptors, a resource that all pods on the node share.
const DEPTH_MAX: usize = 200;

/// Recursively changes a directory's group. `policy` is the pod's `fsGroupChangePolicy`.
pub fn apply_fs_group_to_dir(dir: &Path, group: u32, policy: Option<&str>) -> io::Result<()> {
    let root = File::open(dir)?;
    let found = root.metadata()?;
    if policy == Some("OnRootMismatch") && change(found.gid(), found.mode(), group).is_none() {
        return Ok(());
    }
    walk(&root, group, 0)
}

/// The new mode for a file, or `None` if it needs no change. Devices are skipped so that the group gains no access, and
/// links have no mode.
fn change(gid: u32, mode: u32, group: u32) -> Option<u32> {
    let more = match mode & libc::S_IFMT {
        libc::S_IFLNK | libc::S_IFBLK | libc::S_IFCHR => return None,
        libc::S_IFDIR => 0o2770,
        _ => 0o660,
    };
    (gid != group || mode & more != more).then_some(mode & 0o7777 | more)
}

fn walk(file: &File, group: u32, depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        // Not an error, or a deeply nested archive could block every later pod from starting.
        tracing::warn!("fsGroup is not applied to files more than {DEPTH_MAX} directories deep in a volume");
        return Ok(());
    }
    let (found, path) = (file.metadata()?, fd_path(file));
    if found.is_dir() {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_NO_XDEV);
        for entry in fs::read_dir(&path)? {
            match openat2(file, entry?.file_name().as_os_str(), how) {
                Err(nix::Error::ENOENT | nix::Error::EXDEV) => {}
                below => walk(&below?.into(), group, depth + 1)?,
            }
        }
    }
    let Some(mode) = change(found.gid(), found.mode(), group) else { return Ok(()) };
    chown(&path, None, Some(group))?;
    fs::set_permissions(&path, PermissionsExt::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_group_read_and_write() {
        let check =
            |gid: u32, mode: u32, expect: Option<u32>| assert_eq!(change(gid, mode, 7), expect, "{gid} {mode:o}");
        check(0, libc::S_IFREG | 0o404, Some(0o664));
        check(0, libc::S_IFREG | 0o660, Some(0o660));
        check(7, libc::S_IFREG | 0o660, None);
        check(7, libc::S_IFDIR | 0o1777, Some(0o3777));
        check(7, libc::S_IFDIR | 0o2770, None);
        check(0, libc::S_IFLNK | 0o777, None);
        check(0, libc::S_IFBLK | 0o600, None);
    }
}

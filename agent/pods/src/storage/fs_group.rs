//! What earlier pods left in a volume is given to the `fsGroup` of the one that comes.
//!
//! Another pod may be at work in the volume meanwhile, so each name is looked up once, follows no link, and leads to no other mount. The root is changed
//! last: `OnRootMismatch` takes it for the sign that all below is done.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use skiff_runtime::fd_path;

/// Each level holds two descriptors, which all pods of the node need.
const DEPTH_MAX: usize = 200;

/// Gives a directory and all in it to a group. `policy`: the pod's `fsGroupChangePolicy`.
pub fn give(dir: &Path, group: u32, policy: Option<&str>) -> io::Result<()> {
    let root = File::open(dir)?;
    let found = root.metadata()?;
    if policy == Some("OnRootMismatch") && change(found.gid(), found.mode(), group).is_none() {
        return Ok(());
    }
    walk(&root, group, 0)
}

/// The permissions that a file gets with the group; none where it stays as it is. The group would gain a device, and a link has no rights of its own.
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
        // Whoever can put an archive there would otherwise keep every later pod from starting.
        tracing::warn!("files more than {DEPTH_MAX} directories deep in a volume are not given to the fsGroup");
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
    fn the_group_reads_and_writes() {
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

//! Applies a pod's `fsGroup` ownership to a volume's existing files.
//!
//! Another pod may be using the volume, so each name is resolved once, without following links or crossing mounts. The
//! root is changed last, because `OnRootMismatch` treats it as the sign of completion.

use skiff_tree::{Handle, Step, Walk};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

/// Recursively changes a directory's group. `policy` is the pod's `fsGroupChangePolicy`.
pub fn apply_fs_group_to_dir(dir: &Path, group: u32, policy: Option<&str>) -> io::Result<()> {
    let root = File::open(dir)?;
    let metadata = root.metadata()?;
    if policy == Some("OnRootMismatch") && required_mode(metadata.gid(), metadata.mode(), group).is_none() {
        return Ok(());
    }

    if metadata.is_dir() {
        apply_to_descendants(root.try_clone()?.into(), group)?;
    }
    apply(&root.into(), group)
}

/// The new mode for a file, or `None` if it needs no change. Devices are skipped so that the group gains no access, and
/// links have no mode.
fn required_mode(gid: u32, mode: u32, group: u32) -> Option<u32> {
    let extra_bits = match mode & libc::S_IFMT {
        libc::S_IFLNK | libc::S_IFBLK | libc::S_IFCHR => return None,
        libc::S_IFDIR => 0o2770,
        _ => 0o660,
    };
    (gid != group || mode & extra_bits != extra_bits).then_some(mode & 0o7777 | extra_bits)
}

fn apply_to_descendants(root: Handle, group: u32) -> io::Result<()> {
    let mut walk = Walk::default();
    walk.enter(OsString::new(), root)?;

    while let Some(step) = walk.step()? {
        let Step::Name(name) = step else { continue };
        let Some(file) = walk.dir()?.child_in_mount(&name)? else { continue };

        apply(&file, group)?;
        if file.metadata()?.is_dir() {
            walk.enter(name, file)?;
        }
    }
    Ok(())
}

fn apply(file: &Handle, group: u32) -> io::Result<()> {
    let metadata = file.metadata()?;
    let path = file.path();
    let Some(mode) = required_mode(metadata.gid(), metadata.mode(), group) else { return Ok(()) };
    chown(&path, None, Some(group))?;
    fs::set_permissions(&path, PermissionsExt::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reaches_a_deeply_nested_file() {
        let dir = skiff_test_support::temp_dir("fs-group");
        let file = dir.path().join("d/".repeat(300)).join("file");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();

        apply_fs_group_to_dir(dir.path(), file.metadata().unwrap().gid(), None).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o660);
    }

    #[test]
    fn grants_group_read_and_write() {
        for (gid, mode, expected) in [
            (0, libc::S_IFREG | 0o404, Some(0o664)),
            (0, libc::S_IFREG | 0o660, Some(0o660)),
            (7, libc::S_IFREG | 0o660, None),
            (7, libc::S_IFDIR | 0o1777, Some(0o3777)),
            (7, libc::S_IFDIR | 0o2770, None),
            (0, libc::S_IFLNK | 0o777, None),
            (0, libc::S_IFBLK | 0o600, None),
        ] {
            assert_eq!(required_mode(gid, mode, 7), expected, "{gid} {mode:o}");
        }
    }
}

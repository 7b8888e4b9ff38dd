//! Copies the host's device nodes into the `/dev` of a privileged container, as runc does.
//!
//! Binding the host's `/dev` instead would leave every mount point below it, such as `/dev/termination-log`, on the
//! host.

use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, SFlag, mknod};
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, chown, symlink};
use std::path::Path;

/// Entries of `/dev` of which a container has its own.
const PRIVATE_ENTRIES: [&str; 4] = ["console", "pts", "shm", "mqueue"];

/// Recreates the device nodes, symbolic links and directories of `host` in `container`. Names that exist there are
/// skipped.
pub fn copy(host: &Path, container: &Path) -> io::Result<()> {
    for entry in fs::read_dir(host)?.flatten() {
        let target = container.join(entry.file_name());
        let is_private = PRIVATE_ENTRIES.iter().any(|name| entry.path() == Path::new("/dev").join(name));
        if is_private || target.symlink_metadata().is_ok() {
            continue;
        }
        match copy_entry(&entry, &target) {
            // The device was unplugged meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn copy_entry(entry: &DirEntry, target: &Path) -> io::Result<()> {
    let source = entry.path();
    let metadata = entry.metadata()?;
    let kind = metadata.file_type();
    if kind.is_symlink() {
        return symlink(fs::read_link(source)?, target);
    }
    if kind.is_dir() {
        fs::create_dir(target)?;
        return copy(&source, target);
    }
    if !kind.is_char_device() && !kind.is_block_device() {
        return Ok(());
    }

    let node = if kind.is_char_device() { SFlag::S_IFCHR } else { SFlag::S_IFBLK };
    if mknod(target, node, Mode::empty(), metadata.rdev()).is_err() {
        // A nested host may forbid mknod.
        File::create(target)?;
        return Ok(mount(Some(&source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?);
    }
    chown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, metadata.permissions())
}

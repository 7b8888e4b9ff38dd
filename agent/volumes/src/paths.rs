//! Path mapping for the kubelet root directory (`/var/lib/kubelet`), which CSI driver manifests hard-code. If a node
//! stores it elsewhere (several nodes on one machine), pods and drivers still use the standard path.

use crate::error::VolumeError;
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;
use skiff_base::mountinfo;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The path as pods and drivers see it.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";

/// The actual location on this machine.
#[derive(Clone, Debug)]
pub struct KubeletDir(pub PathBuf);

impl KubeletDir {
    /// Translates a pod or driver path to a host path.
    pub fn to_host_path(&self, path: &str) -> PathBuf {
        Path::new(path).strip_prefix(KUBELET_DIR).map_or_else(|_| path.into(), |rest| self.0.join(rest))
    }

    /// Creates the directory as a shared mount, so that driver mounts propagate to the node and unmounts propagate to
    /// all pod helpers.
    pub fn share(&self) -> Result<(), VolumeError> {
        static SHARE_LOCK: Mutex<()> = Mutex::new(());
        let _guard = SHARE_LOCK.lock();
        ["pods", "plugins", "plugins_registry"].into_iter().try_for_each(|name| create_dir(&self.0.join(name)))?;

        let share = || -> io::Result<()> {
            let dir = self.0.canonicalize()?;
            let no_value = None::<&str>;
            let containing_mount = mount_of(&mountinfo::read()?, &dir);
            if !containing_mount.is_shared {
                if !containing_mount.is_at_path {
                    mount(Some(&dir), &dir, no_value, MsFlags::MS_BIND | MsFlags::MS_REC, no_value)?;
                }
                mount(no_value, &dir, no_value, MsFlags::MS_SHARED | MsFlags::MS_REC, no_value)?;
            }
            Ok(())
        };
        share().map_err(|cause| VolumeError::ShareDir { dir: self.0.clone(), cause })
    }

    /// Removes an empty file or directory, and the empty parents that were created for it.
    pub(crate) fn clear(&self, path: &str) {
        let path = self.to_host_path(path);
        if fs::symlink_metadata(&path).is_ok_and(|metadata| !metadata.is_file() || metadata.len() == 0) {
            let _ = fs::remove_file(&path);
        }
        let is_removable = |dir: &&Path| dir.strip_prefix(&self.0).is_ok_and(|rest| rest.components().count() > 1);
        // Below `plugins`, higher directories are shared with other volumes.
        let levels = if path.starts_with(self.0.join("pods")) { usize::MAX } else { 2 };
        for dir in path.ancestors().take_while(is_removable).take(levels) {
            let _ = fs::remove_dir(dir);
        }
    }
}

pub(crate) fn create_dir(dir: &Path) -> Result<(), VolumeError> {
    let created = DirBuilder::new().recursive(true).mode(0o750).create(dir);
    created.map_err(|cause| VolumeError::CreateDir { dir: dir.into(), cause })
}

/// Whether a path is a mount point. The path itself is not accessed, because a hung file system would block.
pub fn is_mounted(path: &Path) -> Result<bool, VolumeError> {
    let fail = |cause| VolumeError::FindMount { path: path.into(), cause };
    let path = match path.parent().unwrap_or(path).canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        dir => dir.map_err(fail)?.join(path.file_name().unwrap_or_default()),
    };
    Ok(mount_of(&mountinfo::read().map_err(fail)?, &path).is_at_path)
}

/// Runs blocking file system work off the executor.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    tokio::task::spawn_blocking(work).await.map_err(VolumeError::Join)?
}

#[derive(Default)]
struct Mount {
    is_at_path: bool,
    is_shared: bool,
}

/// The mount that contains a path.
fn mount_of(table: &[mountinfo::Mount], path: &Path) -> Mount {
    let containing = mountinfo::covering(table, path);
    containing.map(|mount| Mount { is_at_path: mount.point == path, is_shared: mount.is_shared }).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_nearest_and_latest_mount() {
        let table = b"1 0 8:1 / / rw shared:1 - ext4 a rw\n2 1 8:2 / /a\\040b rw shared:2 - ext4 b rw\n3 2 8:3 / /a\\040b rw - nfs shared:/ rw";

        for (path, expected) in [("/a bc", (false, true)), ("/a b", (true, false)), ("/a b/c", (false, false))] {
            let found = mount_of(&mountinfo::parse(table), Path::new(path));
            assert_eq!((found.is_at_path, found.is_shared), expected, "{path}");
        }
    }
}

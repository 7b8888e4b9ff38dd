//! overlayfs mounts of image layers, for containers and for inspecting or modifying images.

use crate::sys;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// An overlay mount specification.
pub struct Overlay<'a> {
    /// The base directory of relative layer names.
    pub layers_dir: &'a Path,
    /// The layers, top first.
    pub layers: &'a [String],
    /// A directory that contains overlayfs' `upper` and `work`. `None` mounts read-only. If `upper` is a link, the
    /// layer outlives its container, and `fsync` works on it.
    pub own: Option<&'a Path>,
    /// Disables `redirect_dir` and `metacopy`, so that the upper directory is a plain file-by-file diff (kernel
    /// overlayfs documentation).
    pub plain: bool,
}

impl Overlay<'_> {
    /// Mounts the overlay. This changes the working directory.
    pub fn mount(&self, root: &Path, flags: MsFlags) -> io::Result<()> {
        // Use short relative names, because all options must fit in one page.
        std::env::set_current_dir(self.layers_dir)?;
        let mut options = format!("lowerdir={}", distinct(self.layers).join(":"));
        let writable_dir = self.own.map(fs::File::open).transpose()?;
        if let Some(writable_dir) = &writable_dir {
            let writable_path = sys::fd_path(writable_dir);
            options.push_str(&format!(",upperdir={writable_path}/upper,workdir={writable_path}/work"));
        }
        if self.plain {
            options.push_str(",redirect_dir=off,metacopy=off");
        }
        let is_persistent = self.own.is_some_and(|writable_dir| writable_dir.join("upper").is_symlink());
        if is_persistent {
            // An index would tie it to the inodes of the image's layers, which may be unpacked again.
            options.push_str(",index=off");
        }

        let mount_with = |options: &str| mount(Some("overlay"), root, Some("overlay"), flags, Some(options));
        // `volatile` (Linux 5.10) skips syncs, since most writable layers need not survive a reboot. Builds sync
        // theirs themselves.
        let volatile = format!("{options},volatile");
        let is_mounted = writable_dir.is_some() && !is_persistent && mount_with(&volatile).is_ok();
        if !is_mounted {
            mount_with(&options)?;
        }

        let Some(writable_dir) = self.own else { return Ok(()) };
        let layers = distinct(self.layers).into_iter().map(|layer| self.layers_dir.join(layer)).collect();
        crate::implicit_dirs::correct(layers, &writable_dir.join("upper"), root)
    }
}

/// Removes duplicate layers, which overlayfs rejects. The topmost copy hides everything in a lower one.
fn distinct(layers: &[String]) -> Vec<&str> {
    let mut seen = BTreeSet::new();
    layers.iter().map(String::as_str).filter(|layer| seen.insert(*layer)).collect()
}

/// Mounts an overlay at the empty directory `mount_point` and runs `work` on its root. It uses a thread with a private
/// mount namespace, so no mount outlives the process. The umask is 022.
///
/// # Errors
/// Fails if the mount fails; this needs root.
pub fn with_mounted<T: Send>(
    overlay: &Overlay<'_>,
    mount_point: &Path,
    work: impl FnOnce(&OwnedFd) -> T + Send,
) -> io::Result<T> {
    let with_mounted = || {
        // This also gives the thread a private working directory and umask (CLONE_NEWNS in unshare(2)).
        unshare(CloneFlags::CLONE_NEWNS)?;
        nix::sys::stat::umask(Mode::from_bits_truncate(0o022));
        let none: Option<&str> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;

        overlay.mount(mount_point, MsFlags::MS_NODEV)?;
        std::env::set_current_dir("/")?;
        let root: OwnedFd = fs::File::open(mount_point)?.into();
        let result = work(&root);

        drop(root);
        // The upper layer is complete once this returns.
        umount2(mount_point, MntFlags::empty()).or_else(|_| umount2(mount_point, MntFlags::MNT_DETACH))?;
        Ok(result)
    };

    std::thread::scope(|scope| match scope.spawn(with_mounted).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Creates the directories of [`Overlay::own`].
pub fn create_upper_dirs(writable_dir: &Path) -> io::Result<()> {
    for name in ["upper", "work"] {
        let dir = writable_dir.join(name);
        fs::create_dir_all(&dir)?;
        // The mount's root gets the mode of `upper`, which must not depend on the umask.
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o755))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deduplicates_layers() {
        for (layers, expected) in [("abc", "abc"), ("abacb", "abc"), ("", "")] {
            let layers: Vec<String> = layers.chars().map(String::from).collect();
            assert_eq!(distinct(&layers).concat(), expected);
        }
    }
}

//! Layers over each other as one file system (overlayfs), for containers and for whoever looks into an image or changes it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;

use crate::sys;

/// Directories that lie over each other.
pub struct Overlay<'a> {
    /// Where relative names of layers begin.
    pub layers_dir: &'a Path,
    /// The top one first.
    pub layers: &'a [String],
    /// A directory with `upper` in it, which takes what is written, and `work`, which is overlayfs' own. None: read only.
    pub own: Option<&'a Path>,
    /// What is written stays a difference that can be read file by file: directories are not renamed by a mark that only this kernel understands, and
    /// files not copied by half (Kernel documentation, overlayfs, "redirect_dir" and "metadata only copy up").
    pub plain: bool,
}

impl Overlay<'_> {
    /// Mounts it. The working directory is another one afterwards.
    pub fn mount(&self, root: &Path, flags: MsFlags) -> io::Result<()> {
        // Short relative names, because all options together must fit into one page.
        std::env::set_current_dir(self.layers_dir)?;
        let mut options = format!("lowerdir={}", distinct(self.layers).join(":"));
        let own = self.own.map(fs::File::open).transpose()?;
        if let Some(own) = &own {
            let own = sys::fd_path(own);
            options.push_str(&format!(",upperdir={own}/upper,workdir={own}/work"));
        }
        if self.plain {
            options.push_str(",redirect_dir=off,metacopy=off");
        }
        let attempt = |options: &str| mount(Some("overlay"), root, Some("overlay"), flags, Some(options));
        // Volatile: a container's own layer never outlives the machine, so its end need not wait for a disk (Linux 5.10). Who keeps it sees to that.
        let volatile = format!("{options},volatile");
        let quick = if own.is_some() { attempt(&volatile) } else { Err(nix::Error::EINVAL) };
        quick.or_else(|_| attempt(&options))?;
        let Some(own) = self.own else { return Ok(()) };
        let layers = distinct(self.layers).into_iter().map(|layer| self.layers_dir.join(layer)).collect();
        crate::implicit_dirs::correct(layers, &own.join("upper"), root)
    }
}

/// Overlayfs takes no directory twice. What an image has twice, two steps that wrote the same, counts where it is on top: all that the lower one has is hidden by it.
fn distinct(layers: &[String]) -> Vec<&str> {
    let mut seen = BTreeSet::new();
    layers.iter().map(String::as_str).filter(|layer| seen.insert(*layer)).collect()
}

/// Mounts what is there for the length of `work`, which gets its root, in a thread of its own whose mounts nobody else sees: however this process ends, nothing
/// stays mounted. `place` is an empty directory. Files that `work` makes have the modes that it asks for, but for the write bits of others.
///
/// # Errors
/// It cannot be mounted; this needs root.
pub fn visit<T: Send>(overlay: &Overlay<'_>, place: &Path, work: impl FnOnce(&OwnedFd) -> T + Send) -> io::Result<T> {
    let visit = || {
        // The thread's own directory and umask, too (CLONE_NEWNS in unshare(2)).
        unshare(CloneFlags::CLONE_NEWNS)?;
        nix::sys::stat::umask(Mode::from_bits_truncate(0o022));
        let none: Option<&str> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        overlay.mount(place, MsFlags::MS_NODEV)?;
        std::env::set_current_dir("/")?;
        let root: OwnedFd = fs::File::open(place)?.into();
        let done = work(&root);
        drop(root);
        // The layer that was written is whole when this returns.
        umount2(place, MntFlags::empty()).or_else(|_| umount2(place, MntFlags::MNT_DETACH))?;
        Ok(done)
    };
    std::thread::scope(|scope| match scope.spawn(visit).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Makes the directories of [`Overlay::own`].
pub fn make_own(own: &Path) -> io::Result<()> {
    for name in ["upper", "work"] {
        let dir = own.join(name);
        fs::create_dir_all(&dir)?;
        // The root of what is mounted has the mode of `upper`, whatever this process's umask is.
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o755))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_counts_once() {
        let check = |layers: &str, expect: &str| {
            let layers: Vec<String> = layers.chars().map(String::from).collect();
            assert_eq!(distinct(&layers).concat(), expect);
        };
        check("abc", "abc");
        check("abacb", "abc");
        check("", "");
    }
}

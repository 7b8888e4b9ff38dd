//! A directory whose paths the kernel resolves, so that root can read it while others change it.

use nix::fcntl::OFlag;
use skiff_context::root::{Root, children};
use skiff_runtime::{fd_path, open_in_root};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

pub struct KernelRoot<F>(pub F);

impl<F: AsFd> KernelRoot<F> {
    fn open_with(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        open_in_root(self.0.as_fd().as_raw_fd(), path, flags)
    }
}

impl<F: AsFd + Send + Sync> Root for KernelRoot<F> {
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let file = self.open_with(path, OFlag::O_PATH)?;
        let on_host = fs::read_link(fd_path(&file))?;
        let root = fs::read_link(fd_path(&self.0.as_fd()))?;
        Ok(on_host.strip_prefix(root).map_err(|_| io::ErrorKind::NotFound)?.to_owned())
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        File::from(self.open_with(path, OFlag::O_PATH)?).metadata()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
        let dir = self.open_with(dir, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
        children(Path::new(&fd_path(&dir)))
    }

    fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        let parent = self.open_with(path.parent().unwrap_or(Path::new("")), OFlag::O_PATH)?;
        fs::read_link(Path::new(&fd_path(&parent)).join(path.file_name().unwrap_or_default()))
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        self.open_with(path, OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).map(File::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_context::root::PlainRoot;

    #[test]
    fn the_client_resolves_links_as_the_kernel_does() {
        let temp = skiff_test_support::temp_dir("roots");
        let dir = temp.path().join("context");
        fs::create_dir_all(dir.join("a/b")).unwrap();
        fs::write(temp.path().join("outside"), "").unwrap();
        let links =
            [("up", ".."), ("a/top", "/"), ("deep", "a/b"), ("loop", "loop"), ("out", "../outside"), ("etc", "/etc")];
        for (name, target) in links {
            std::os::unix::fs::symlink(target, dir.join(name)).unwrap();
        }
        let kernel = KernelRoot(File::open(&dir).unwrap());
        let plain = PlainRoot(dir);

        let names = ["a", "b", "..", "up", "top", "deep", "loop", "out", "outside", "etc"];
        let mut random = skiff_test_support::Random::new(1);
        for _ in 0..2000 {
            let path: PathBuf = (0..random.between(1, 4)).map(|_| random.choose(&names)).collect();
            let resolve = |root: &dyn Root| root.resolve(&path).map_err(|error| error.kind());
            assert_eq!(resolve(&plain), resolve(&kernel), "{path:?}");
        }
        assert_eq!(plain.resolve(Path::new("up/deep")).unwrap(), Path::new("a/b"));
    }
}

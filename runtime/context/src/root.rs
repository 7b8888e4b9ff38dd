//! A directory within which all paths and links are resolved.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

/// As in Linux (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// Paths are relative to the directory, which `/` and `..` cannot leave.
pub trait Root: Send + Sync {
    /// Returns the same file's path without links.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf>;
    /// Follows links.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Metadata)>>;
    fn read_link(&self, path: &Path) -> io::Result<PathBuf>;
    /// Opens a resolved path for reading, without blocking on a FIFO.
    fn open(&self, path: &Path) -> io::Result<File>;
}

/// The names in a directory, with the metadata of the links themselves.
pub fn children(dir: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
    let entries = fs::read_dir(dir)?.map(|entry| {
        let entry = entry?;
        Ok((entry.file_name(), entry.metadata()?))
    });
    entries.collect()
}

/// A user's own directory. It resolves links without the kernel's help, so nobody else may change it meanwhile.
pub struct PlainRoot(pub PathBuf);

impl PlainRoot {
    fn follow(&self, resolved: &mut PathBuf, path: &Path, links: &mut usize) -> io::Result<()> {
        for part in path.components() {
            match part {
                Component::RootDir => resolved.clear(),
                Component::ParentDir => _ = resolved.pop(),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    let on_disk = self.0.join(&*resolved).join(name);
                    if !on_disk.symlink_metadata()?.is_symlink() {
                        resolved.push(name);
                        continue;
                    }

                    *links += 1;
                    if *links > LINKS_MAX {
                        return Err(io::Error::from_raw_os_error(libc::ELOOP));
                    }
                    self.follow(resolved, &fs::read_link(on_disk)?, links)?;
                }
            }
        }
        Ok(())
    }
}

impl Root for PlainRoot {
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let mut resolved = PathBuf::new();
        self.follow(&mut resolved, path, &mut 0)?;
        Ok(resolved)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.0.join(self.resolve(path)?).metadata()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
        children(&self.0.join(self.resolve(dir)?))
    }

    fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        let parent = self.resolve(path.parent().unwrap_or(Path::new("")))?;
        fs::read_link(self.0.join(parent).join(path.file_name().unwrap_or_default()))
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(self.0.join(path))
    }
}

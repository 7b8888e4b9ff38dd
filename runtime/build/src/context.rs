//! The directory that a build may take files from, its Dockerfile, and what is not there for it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::OFlag;

use crate::digests::Digests;
use crate::dockerfile::Dockerfile;
use crate::error::{Error, Result};
use crate::ignore::Ignore;
use crate::tree::Tree;

/// No Dockerfile and no list of patterns is longer; both have their own bounds below this.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// A build context.
#[derive(Debug)]
pub struct Context {
    root: OwnedFd,
    ignore: Ignore,
    digests: Digests,
}

impl Context {
    /// Opens a directory with the Dockerfile that is named, or the one that is in it. `known`: where digests of its files are kept.
    ///
    /// # Errors
    /// There is no such directory or file, or it cannot be understood.
    pub fn open(dir: &Path, dockerfile: Option<&Path>, known: &Path) -> Result<(Context, Dockerfile)> {
        let root = File::open(dir).map_err(Error::io("open the context", dir))?;
        if !root.metadata().is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Error::new(format!("the context {} is no directory", dir.display())));
        }
        let path = dockerfile.map_or_else(|| dir.join("Dockerfile"), PathBuf::from);
        let bytes = read(&root, dir, &path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if path.is_symlink() => {
                Error::new(format!("{} links to no file in the context: name its target with -f", path.display()))
            }
            io::ErrorKind::NotFound => Error::new(format!("there is no {}: name another with -f", path.display())),
            _ => Error::io("read", &path)(error),
        })?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let file = Dockerfile::read(&name, &bytes)?;
        // One of the Dockerfile's own counts in place of the context's.
        let mut own = path.clone().into_os_string();
        own.push(".dockerignore");
        let mut ignore = Ignore::default();
        for path in [PathBuf::from(own), dir.join(".dockerignore")] {
            match read(&root, dir, &path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Error::io("read", &path)(error)),
                Ok(bytes) => {
                    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    ignore = Ignore::read(&name, &String::from_utf8_lossy(&bytes))?;
                    break;
                }
            }
        }
        let place = dir.canonicalize().map_err(Error::io("open the context", dir))?;
        let name = skiff_runtime::image::Digest::of(place.as_os_str().as_encoded_bytes());
        Ok((Context { root: root.into(), ignore, digests: Digests::open(&known.join(name.hex())) }, file))
    }

    /// Its files.
    pub fn tree(&self) -> Tree<'_> {
        Tree { root: &self.root, ignore: &self.ignore, digests: Some(&self.digests) }
    }

    /// Remembers what was read for the next build.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn remember(&self) -> Result<()> {
        self.digests.save()
    }
}

/// Reads a file. A path in the context `dir` is resolved within it, as BuildKit does: a link in a checked-out repository must not expose the host's files.
fn read(context: &File, dir: &Path, path: &Path) -> io::Result<Vec<u8>> {
    let absolute = std::path::absolute(path)?;
    let inside = absolute.strip_prefix(std::path::absolute(dir)?).ok();
    let file = match inside.filter(|inside| !inside.components().any(|part| part == Component::ParentDir)) {
        Some(inside) => {
            let found = File::from(skiff_runtime::open_in_root(context.as_raw_fd(), inside, OFlag::O_PATH)?);
            if !found.metadata()?.is_file() {
                return Err(io::Error::other("it is not a regular file"));
            }
            File::open(skiff_runtime::fd_path(&found))?
        }
        None => File::open(path)?,
    };
    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Filter;
    use std::fs;

    #[test]
    fn the_nearest_list_counts() {
        let dir = std::env::temp_dir().join(format!("skiff-context-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        for (name, text) in [("Dockerfile", "FROM a"), ("x.Dockerfile", "FROM b"), ("one", ""), ("two", "")] {
            fs::write(dir.join(name), text).unwrap();
        }
        fs::write(dir.join(".dockerignore"), "one\n*file").unwrap();
        fs::write(dir.join("x.Dockerfile.dockerignore"), "two").unwrap();
        let there = |dockerfile: Option<&str>, name: &str| {
            let (context, _) = Context::open(&dir, dockerfile.map(|name| dir.join(name)).as_deref(), &dir).unwrap();
            context.tree().find(name, &Filter::default()).is_ok()
        };
        assert_eq!([there(None, "one"), there(None, "two"), there(None, "Dockerfile")], [false, true, false]);
        assert_eq!([there(Some("x.Dockerfile"), "one"), there(Some("x.Dockerfile"), "two")], [true, false]);
        let why = |dir: &Path, file: Option<&Path>| Context::open(dir, file, Path::new("/none")).unwrap_err().why;
        assert!(why(&dir.join("none"), None).contains("open the context"));
        assert!(why(&dir.join("one"), None).contains("no directory"));
        assert!(why(&dir, Some(&dir.join("none"))).contains("name another with -f"));
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn links_do_not_leave_the_context() {
        let top = std::env::temp_dir().join(format!("skiff-context-links-{}", std::process::id()));
        let dir = top.join("context");
        fs::create_dir_all(&dir).unwrap();
        fs::write(top.join("outside"), "FROM a").unwrap();
        fs::write(dir.join("inside"), "FROM a").unwrap();
        let opens = |target: &Path| {
            let _ = fs::remove_file(dir.join("Dockerfile"));
            std::os::unix::fs::symlink(target, dir.join("Dockerfile")).unwrap();
            [None, Some(dir.join("Dockerfile"))].map(|file| Context::open(&dir, file.as_deref(), &top).is_ok())
        };
        assert_eq!(opens(Path::new("../outside")), [false; 2]);
        assert_eq!(opens(&top.join("outside")), [false; 2]);
        assert_eq!(opens(Path::new("inside")), [true; 2]);
        assert!(Context::open(&dir, Some(&dir.join("../outside")), &top).is_ok(), "-f may name any file");
        fs::remove_dir_all(top).unwrap();
    }
}

//! Handles to files that stay valid while a pod replaces their paths, for example with symbolic links.

use crate::stream::Xattr;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Bounds the recursion and the open descriptors of a walk.
const DEPTH_MAX: usize = 256;

pub struct Handle(File);

impl Handle {
    /// Refers to the path itself. It opens no device, and does not follow a link in the last component.
    pub fn open(path: &Path) -> io::Result<Handle> {
        File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path).map(Handle)
    }

    /// Like [`open`](Self::open), but fails for anything other than a directory.
    pub fn open_dir(path: &Path) -> io::Result<Handle> {
        let flags = libc::O_PATH | libc::O_NOFOLLOW | libc::O_DIRECTORY;
        File::options().read(true).custom_flags(flags).open(path).map(Handle)
    }

    /// A path that leads to this file for as long as the handle exists.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Describes a name in this directory, or this file itself if the name is empty.
    pub fn stat(&self, name: &OsStr) -> io::Result<FileStat> {
        Ok(fstatat(&self.0, name, AtFlags::AT_SYMLINK_NOFOLLOW | AtFlags::AT_EMPTY_PATH)?)
    }

    /// Opens a path below this directory. Returns `None` if it has disappeared, or is now behind a link.
    pub fn descendant(&self, path: &Path) -> io::Result<Option<Handle>> {
        let mut found = None;
        for name in path {
            found = found.as_ref().unwrap_or(self).child(name)?;
            if found.is_none() {
                break;
            }
        }
        Ok(found)
    }

    pub fn link_target(&self) -> io::Result<OsString> {
        Ok(nix::fcntl::readlinkat(&self.0, "")?)
    }

    /// Returns `None` for a name that has disappeared.
    pub fn child(&self, name: &OsStr) -> io::Result<Option<Handle>> {
        use nix::fcntl::OFlag;
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;

        match nix::fcntl::openat(&self.0, name, flags, nix::sys::stat::Mode::empty()) {
            Ok(fd) => Ok(Some(Handle(fd.into()))),
            Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The sorted names in this directory, which is `depth` levels below the root.
    pub fn names(&self, depth: usize) -> io::Result<Vec<OsString>> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }

        let entries = std::fs::read_dir(self.path())?;
        let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        // A name that is removed and created again during the listing can appear twice.
        names.dedup();
        Ok(names)
    }

    pub fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        let mut xattrs = Vec::new();
        for name in self.xattr_names()? {
            if let Some(value) = xattr::get_deref(self.path(), &name)? {
                xattrs.push(Xattr { name: name.into_encoded_bytes(), value });
            }
        }
        Ok(xattrs)
    }

    /// The sorted names of the extended attributes.
    pub fn xattr_names(&self) -> io::Result<Vec<OsString>> {
        let mut names: Vec<_> = match xattr::list_deref(self.path()) {
            Ok(names) => names.filter(is_portable).collect(),
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Vec::new(),
            Err(error) => return Err(error),
        };
        names.sort_unstable();
        Ok(names)
    }
}

/// Adds the path within the tree to an error.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{:?}: {error}", Path::new("/").join(path)))
}

/// An SELinux label belongs to the machine. The others are one file system's own settings, or its copies of the ACLs.
fn is_portable(name: &OsString) -> bool {
    let prefixes = ["security.selinux", "btrfs.", "trusted.SGI_ACL_"];
    !prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

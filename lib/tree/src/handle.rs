//! Handles to files that stay valid while a pod replaces their paths, for example with symbolic links.

use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::sys::stat::{FileStat, fstatat};
use skiff_tree_format::limits::FILES_MAX;
use skiff_tree_format::stream::Xattr;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const FLAGS: OFlag = OFlag::O_PATH.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
/// A longer path is opened in parts, to stay below `PATH_MAX`.
const PART_BYTES: usize = 3072;
/// An error shows only the start of a longer path, because its cause comes after that.
const SHOWN_CHARS_MAX: usize = 200;

/// An open file of any type.
pub struct Handle(File);

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<File> for Handle {
    fn from(file: File) -> Handle {
        Handle(file)
    }
}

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

    /// The device and the inode.
    pub(crate) fn id(&self) -> io::Result<(u64, u64)> {
        self.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
    }

    /// Describes a name in this directory, or this file itself if the name is empty.
    pub(crate) fn stat(&self, name: &OsStr) -> io::Result<FileStat> {
        Ok(fstatat(&self.0, name, AtFlags::AT_SYMLINK_NOFOLLOW | AtFlags::AT_EMPTY_PATH)?)
    }

    /// Opens a path below this directory. Returns `None` if it has disappeared, or is now behind a link.
    pub(crate) fn descendant(&self, path: &Path) -> io::Result<Option<Handle>> {
        let how = OpenHow::new().flags(FLAGS).resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
        let mut base = None;
        let mut part = PathBuf::from(".");

        for name in path {
            if part.as_os_str().len() > PART_BYTES {
                let Some(dir) = if_found(openat2(base.as_ref().unwrap_or(self), &part, how))? else { return Ok(None) };
                base = Some(dir);
                part.clear();
            }
            part.push(name);
        }
        if_found(openat2(base.as_ref().unwrap_or(self), &part, how))
    }

    pub(crate) fn link_target(&self) -> io::Result<OsString> {
        Ok(nix::fcntl::readlinkat(&self.0, "")?)
    }

    /// Returns `None` for a name that has disappeared.
    pub fn child(&self, name: &OsStr) -> io::Result<Option<Handle>> {
        if_found(openat(self, name, FLAGS, nix::sys::stat::Mode::empty()))
    }

    /// Like [`child`](Self::child), but also returns `None` for a mount point.
    pub fn child_in_mount(&self, name: &OsStr) -> io::Result<Option<Handle>> {
        if_found(openat2(self, name, OpenHow::new().flags(FLAGS).resolve(ResolveFlag::RESOLVE_NO_XDEV)))
    }

    pub(crate) fn unsorted_names(&self) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
        Ok(std::fs::read_dir(self.path())?.map(|entry| Ok(entry?.file_name())))
    }

    /// The sorted names in this directory.
    pub(crate) fn names(&self) -> io::Result<Vec<OsString>> {
        let mut names = self.unsorted_names()?.take(FILES_MAX).collect::<io::Result<Vec<_>>>()?;
        if names.len() == FILES_MAX {
            return Err(io::Error::other(format!("there are more than {FILES_MAX} files")));
        }

        names.sort_unstable();
        // A name that is removed and created again during the listing can appear twice.
        names.dedup();
        Ok(names)
    }

    pub(crate) fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        let mut xattrs = Vec::new();
        for name in self.xattr_names()? {
            if let Some(value) = xattr::get_deref(self.path(), &name)? {
                xattrs.push(Xattr { name: name.into_encoded_bytes(), value });
            }
        }
        Ok(xattrs)
    }

    /// The sorted names of the extended attributes.
    pub(crate) fn xattr_names(&self) -> io::Result<Vec<OsString>> {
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
    move |error| {
        let mut shown = format!("{:?}", Path::new("/").join(path));
        if let Some((end, _)) = shown.char_indices().nth(SHOWN_CHARS_MAX) {
            shown.replace_range(end.., "...");
        }
        io::Error::new(error.kind(), format!("{shown}: {error}"))
    }
}

fn if_found(opened: nix::Result<OwnedFd>) -> io::Result<Option<Handle>> {
    match opened {
        Ok(fd) => Ok(Some(Handle(fd.into()))),
        Err(nix::Error::ENOENT | nix::Error::ENOTDIR | nix::Error::ELOOP | nix::Error::EXDEV) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// An SELinux label belongs to the machine. The others are one file system's own settings, or its copies of the ACLs.
/// An overlay's origin is the handle of a lower file, which on another disk leads to an unrelated one.
fn is_portable(name: &OsString) -> bool {
    let prefixes = ["security.selinux", "btrfs.", "trusted.SGI_ACL_", "trusted.overlay.origin", "trusted.overlay.uuid"];
    !prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

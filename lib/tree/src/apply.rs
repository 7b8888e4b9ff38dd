//! Applies the records of a stream to a tree. Nothing else may write to it.

use crate::handle::{Handle, at};
use crate::remove::remove_dir_all;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use skiff_tree_format::stream::{self, Attributes, BLOCK_BYTES, Block, Change, FileType, invalid};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

const RECORDS_PER_CHECK: u64 = 16;
/// A large file is written back in steps of this size, because one large sync would stall others on the same disk.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// Returns the digest that ends the stream. `check` runs every few megabytes, and can stop it.
pub fn apply_all(root: &Path, input: &mut dyn Read, check: &dyn Fn() -> io::Result<()>) -> io::Result<Vec<u8>> {
    let mut resolver = Resolver { root, parent: None };
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut records = 0_u64;

    loop {
        if records.is_multiple_of(RECORDS_PER_CHECK) {
            check()?;
        }
        records += 1;

        let (path, change) = stream::read(input)?;
        let path = Path::new(OsStr::from_bytes(&path));
        let target = resolver.resolve(path).map_err(at(path))?;

        let applied = match change {
            Change::End(digest) => return Ok(digest),
            Change::Fail(reason) => return Err(io::Error::other(format!("reading the source: {reason}"))),
            Change::Begin(_) => return Err(invalid("a pass starts within another")),
            Change::Remove(()) => remove(&target),
            Change::Create(file_type) => replace(&target, || create(&target, &file_type)),
            Change::Link(first) => link(root, Path::new(OsStr::from_bytes(&first)), &target),
            Change::Write(block) => write(&target, &block, input, &mut buffer),
            Change::SetAttributes(attributes) => set_attributes(&target, &attributes),
        };
        applied.map_err(at(path))?;
    }
}

struct Resolver<'a> {
    root: &'a Path,
    /// The directory of the last path. A record that removes it has another parent, so it is never stale.
    parent: Option<(PathBuf, Handle)>,
}

impl Resolver<'_> {
    /// Returns a path in which only the last component can be a link. It is valid until the next call.
    fn resolve(&mut self, path: &Path) -> io::Result<PathBuf> {
        if !path.components().all(|component| matches!(component, Component::Normal(_))) {
            return Err(invalid("the path leaves the tree"));
        }

        let last = self.parent.take();
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(self.root.to_owned()) };
        let opened = match last {
            Some(last) if last.0 == parent => last,
            _ => {
                let dir = Handle::open_dir(self.root)?.descendant(parent)?.ok_or(io::ErrorKind::NotFound)?;
                if !dir.metadata()?.is_dir() {
                    return Err(io::ErrorKind::NotADirectory.into());
                }
                (parent.to_owned(), dir)
            }
        };
        Ok(self.parent.insert(opened).1.path().join(name))
    }
}

/// Creates a path in place of any other file. A directory stays, with its content.
fn replace(path: &Path, create: impl Fn() -> io::Result<()>) -> io::Result<()> {
    match create() {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if !path.symlink_metadata()?.is_dir() => fs::remove_file(path).and_then(|()| create()),
        _ => Ok(()),
    }
}

fn link(root: &Path, first: &Path, target: &Path) -> io::Result<()> {
    let mut resolver = Resolver { root, parent: None };
    let first = resolver.resolve(first)?;
    replace(target, || fs::hard_link(&first, target))
}

pub fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => remove_dir_all(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        _ => fs::remove_file(path),
    }
}

fn create(path: &Path, file_type: &FileType) -> io::Result<()> {
    match file_type.format {
        libc::S_IFDIR => fs::create_dir(path),
        libc::S_IFLNK => std::os::unix::fs::symlink(OsStr::from_bytes(&file_type.link_target), path),
        format => Ok(mknod(path, SFlag::from_bits_truncate(format), Mode::S_IRUSR | Mode::S_IWUSR, file_type.device)?),
    }
}

fn write(path: &Path, block: &Block, input: &mut dyn Read, buffer: &mut [u8]) -> io::Result<()> {
    let bytes = buffer.get_mut(..block.length as usize).ok_or_else(|| invalid("a block is too large"))?;
    input.read_exact(bytes)?;

    let file = open_regular(&Handle::open(path)?)?;
    file.write_all_at(bytes, block.offset)?;
    if (block.offset + u64::from(block.length)).is_multiple_of(WRITEBACK_BYTES) {
        // SAFETY: it takes no pointers, and the descriptor is open. The final sync reports errors.
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }
    Ok(())
}

fn open_regular(file: &Handle) -> io::Result<File> {
    if !file.metadata()?.is_file() {
        return Err(invalid("only a regular file has content"));
    }
    File::options().write(true).open(file.path())
}

/// The order matters: a change of the size or the owner clears capabilities and the set-user-ID bit.
fn set_attributes(path: &Path, attributes: &Attributes) -> io::Result<()> {
    let file = Handle::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() != attributes.size {
        open_regular(&file)?.set_len(attributes.size)?;
    }
    if (metadata.uid(), metadata.gid()) != (attributes.uid, attributes.gid) {
        std::os::unix::fs::lchown(path, Some(attributes.uid), Some(attributes.gid))?;
    }

    // This also removes an ACL that the file has inherited here.
    for name in file.xattr_names()? {
        if !attributes.xattrs.iter().any(|xattr| xattr.name == name.as_bytes()) {
            xattr::remove(path, name)?;
        }
    }
    for xattr in &attributes.xattrs {
        xattr::set(path, OsStr::from_bytes(&xattr.name), &xattr.value)?;
    }

    if !metadata.is_symlink() {
        fs::set_permissions(file.path(), Permissions::from_mode(attributes.permissions))?;
    }
    let mtime = TimeSpec::new(attributes.mtime_seconds, attributes.mtime_nanoseconds);
    Ok(utimensat(AT_FDCWD, path, &TimeSpec::UTIME_OMIT, &mtime, UtimensatFlags::NoFollowSymlink)?)
}

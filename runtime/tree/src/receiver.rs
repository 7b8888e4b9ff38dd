//! The side of a copy that writes the tree. Nothing else may write to it.

use crate::handle::{Handle, at};
use crate::scan::{Indexed, scan};
use crate::stream::{self, Attributes, BLOCK_BYTES, Block, Change, FileType, invalid};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The resolution of file times.
const CLOCK_TICK: Duration = Duration::from_millis(20);
const RECORDS_PER_CHECK: u64 = 16;

pub struct Receiver {
    root: PathBuf,
    /// The number of the last pass and its index, if it succeeded.
    last: Option<(u32, Indexed)>,
}

impl Receiver {
    /// A first pass replaces whatever is at `root`, whose parent must exist.
    pub fn new(root: &Path) -> Receiver {
        Receiver { root: root.to_owned(), last: None }
    }

    /// Applies one pass, verifies the result and syncs it. `check` runs every few megabytes, and can stop the pass.
    pub fn receive(&mut self, input: &mut dyn Read, check: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let last = self.last.take();
        let (number, old) = match (stream::read(input)?.1, last) {
            (Change::Begin(0), _) => (0, None),
            (Change::Begin(number), Some((last, index))) if number == last + 1 => (number, Some(index)),
            _ => return Err(invalid("it does not continue the previous pass")),
        };
        if number == 0 && self.root.symlink_metadata().is_ok() {
            remove(&self.root)?;
        }

        let expected = self.apply_all(input, check)?;
        let index = scan(&self.root, old, SystemTime::now() - CLOCK_TICK, &mut io::sink())?;
        if index.digest.to_be_bytes()[..] != expected {
            return Err(io::Error::other(
                "the copy differs from what was sent; check the disk, and that its file system keeps owners, extended \
                 attributes and nanosecond times",
            ));
        }

        nix::unistd::syncfs(File::open(&self.root)?)?;
        self.last = Some((number, index));
        Ok(())
    }

    /// Returns the sender's digest.
    fn apply_all(&self, input: &mut dyn Read, check: &dyn Fn() -> io::Result<()>) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; BLOCK_BYTES];
        let mut records = 0_u64;

        loop {
            if records.is_multiple_of(RECORDS_PER_CHECK) {
                check()?;
            }
            records += 1;

            let (path, change) = stream::read(input)?;
            let path = Path::new(OsStr::from_bytes(&path));
            let (_parent, target) = self.resolve(path).map_err(at(path))?;
            let applied = match change {
                Change::End(digest) => return Ok(digest),
                Change::Fail(reason) => return Err(io::Error::other(format!("reading the source: {reason}"))),
                Change::Begin(_) => return Err(invalid("a pass starts within another")),
                Change::Remove(()) => remove(&target),
                Change::Create(file_type) => create(&target, &file_type),
                Change::Link(first) => self.link(Path::new(OsStr::from_bytes(&first)), &target),
                Change::Write(block) => write(&target, &block, input, &mut buffer),
                Change::SetAttributes(attributes) => set_attributes(&target, &attributes),
            };
            applied.map_err(at(path))?;
        }
    }

    /// Returns a path in which only the last component can be a link, and the handle that keeps it valid.
    fn resolve(&self, path: &Path) -> io::Result<(Option<Handle>, PathBuf)> {
        let mut parent = None;
        let mut resolved = self.root.clone();

        for component in path.components() {
            let Component::Normal(name) = component else { return Err(invalid("the path leaves the tree")) };
            resolved = parent.insert(Handle::open_dir(&resolved)?).path().join(name);
        }
        Ok((parent, resolved))
    }

    fn link(&self, first: &Path, target: &Path) -> io::Result<()> {
        let (_parent, first) = self.resolve(first)?;
        fs::hard_link(first, target)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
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
    open_regular(&Handle::open(path)?)?.write_all_at(bytes, block.offset)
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
    std::os::unix::fs::lchown(path, Some(attributes.uid), Some(attributes.gid))?;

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

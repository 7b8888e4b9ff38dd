//! Unpacks a layer's tar into an overlayfs lower directory.
//!
//! The archive is untrusted: every path is resolved below the target (links cannot escape it), and the last component
//! is never followed. Whiteouts (`.wh.x`, `.wh..wh..opq`: OCI image specification, layer.md) are converted to the
//! overlayfs form: a 0/0 character device, or the attribute `trusted.overlay.opaque`.

use super::outline::Outline;
use super::sparse::{self, SparseMap};
use crate::implicit_dirs;
use crate::sys::{self, EntryKind};
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FchmodatFlags, Mode, SFlag, fchmodat, mkdirat, mknodat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, LinkatFlags, Uid, UnlinkatFlags, fchownat, linkat, symlinkat, unlinkat};
use skiff_oci::layer::decompress;
use skiff_oci::layer::guard::{CONTENT_BYTES_MAX, PATH_BYTES_MAX, TarGuard, limit_exceeded};
use skiff_oci::layer::pax::PaxFields;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use tar::{Archive, Entry, EntryType};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Bytes written between free space checks.
const SPACE_CHECK_BYTES: u64 = 8 << 20;
/// Write buffer size.
const WRITE_BYTES: u64 = 256 << 10;
/// Maximum disk overhead per entry: one block.
const ENTRY_BYTES: u64 = 4096;

/// Unpacks a layer's uncompressed tar into the existing, empty `target`. Fails once `has_space` returns false.
pub fn unpack(source: impl Read, target: &Path, outline: &Outline, has_space: &dyn Fn() -> bool) -> io::Result<()> {
    let mut source = outline.follow(source);
    unpack_as(&mut source, target, Some(outline), has_space)?;
    // Bytes after the end-of-archive marker are part of the digest.
    io::copy(&mut source, &mut io::sink()).map(drop)
}

/// Unpacks any tar, compressed or not, below `target`, without whiteout handling. The limits for layers apply, and
/// nothing escapes `target`.
///
/// # Errors
/// The input is not an archive, exceeds a limit, or cannot be written.
pub fn extract(source: impl Read, target: &Path) -> io::Result<()> {
    unpack_as(decompress(source)?, target, None, &|| true)
}

fn unpack_as(
    source: impl Read,
    target: &Path,
    layer: Option<&Outline>,
    has_space: &dyn Fn() -> bool,
) -> io::Result<()> {
    let root: OwnedFd = fs::File::open(target)?.into();
    let mut tree =
        Tree { root, layer, parent: None, whiteouts: Vec::new(), remaining_bytes: CONTENT_BYTES_MAX, has_space };
    // Directory times are set last, because adding a file changes them.
    let mut directories: Vec<(PathBuf, TimeSpec)> = Vec::new();
    let guard = TarGuard::new(source);
    let pax = guard.pax();
    let mut archive = Archive::new(guard);
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_pax_global_extensions() {
            continue;
        }

        let fields = pax.take();
        let metadata = Metadata::read(&entry, &fields)?;
        tree.put(&mut entry, &metadata, &fields)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", metadata.path.display())))?;
        if metadata.kind == EntryType::Directory {
            directories.push((metadata.path, metadata.mtime));
        }
    }

    tree.whiteouts.iter().try_for_each(|path| create_whiteout(&tree.root, path))?;
    for (path, mtime) in &directories {
        if let Ok(fd) =
            sys::open_in_root(tree.root.as_raw_fd(), path, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW)
        {
            set_time(&fd, OsStr::new(""), *mtime);
        }
    }
    Ok(())
}

struct Tree<'a> {
    root: OwnedFd,
    /// Set when unpacking a layer, which enables whiteouts.
    layer: Option<&'a Outline>,
    /// Caches the last opened directory, since archives are ordered by directory.
    parent: Option<(PathBuf, Rc<OwnedFd>)>,
    /// Paths to hide. They are applied last, because a whiteout affects only lower layers, wherever its entry is.
    whiteouts: Vec<PathBuf>,
    /// Remaining content size limit.
    remaining_bytes: u64,
    has_space: &'a dyn Fn() -> bool,
}

impl Tree<'_> {
    fn parent(&mut self, path: &Path) -> io::Result<Rc<OwnedFd>> {
        if let Some((cached_path, fd)) = &self.parent
            && cached_path == path
        {
            return Ok(fd.clone());
        }

        let fd = Rc::new(match self.layer {
            Some(_) => implicit_dirs::create(&self.root, path)?,
            None => sys::create_in_root(self.root.as_raw_fd(), path, EntryKind::Dir)?,
        });
        self.parent = Some((path.to_owned(), fd.clone()));
        Ok(fd)
    }

    fn put(&mut self, entry: &mut Entry<impl Read>, metadata: &Metadata, pax: &PaxFields) -> io::Result<()> {
        self.count(ENTRY_BYTES)?;
        let path = &metadata.path;
        let Some(name) = path.file_name() else {
            // The root itself.
            return Ok(fchmodat(&self.root, ".", metadata.mode, FchmodatFlags::FollowSymlink)?);
        };

        let parent = &*self.parent(path.parent().unwrap_or(Path::new("")))?;
        if self.layer.is_some() && name.as_bytes() == OPAQUE {
            return set_attribute(parent, OsStr::new("."), "trusted.overlay.opaque", b"y");
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT).filter(|_| self.layer.is_some()) {
            // `.` and `..` are outside the scope of this entry.
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid whiteout name"));
            }
            self.whiteouts.push(path.with_file_name(OsStr::from_bytes(hidden)));
            return Ok(());
        }

        match metadata.kind {
            EntryType::Directory => {
                make_directory(parent, name)?;
                implicit_dirs::set_explicit(parent, name);
            }
            EntryType::Symlink => {
                remove(parent, name)?;
                symlinkat(metadata.target()?, parent, name)?;
            }
            // A hard link shares the owner, permissions and times of its target.
            EntryType::Link => return self.link(parent, name, metadata),
            EntryType::Char => metadata.make_node(parent, name, SFlag::S_IFCHR)?,
            EntryType::Block => metadata.make_node(parent, name, SFlag::S_IFBLK)?,
            EntryType::Fifo => metadata.make_node(parent, name, SFlag::S_IFIFO)?,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let map = SparseMap::read(pax, entry)?;
                // A sparse file's content differs from its bytes in the tar.
                if let Some(outline) = self.layer.filter(|_| map.is_none() && metadata.kind != EntryType::GNUSparse) {
                    outline.file(path, entry.size());
                }
                self.write(parent, name, entry, map)?;
            }
            // Extended headers were read with their entries; anything newer has no meaning for a file system.
            _ => return Ok(()),
        }

        metadata.apply(parent, name)?;
        if matches!(metadata.kind, EntryType::Directory | EntryType::Symlink) {
            self.parent = None;
        }
        Ok(())
    }

    /// Creates a hard link to an earlier entry.
    fn link(&self, parent: &OwnedFd, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
        remove(parent, name)?;
        let target = sys::clean(metadata.target()?);
        let dir = target.parent().unwrap_or(Path::new(""));
        let file = target.file_name().ok_or(io::ErrorKind::InvalidData)?;
        let dir = sys::open_in_root(self.root.as_raw_fd(), dir, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        Ok(linkat(&dir, file, parent, name, LinkatFlags::empty())?)
    }

    fn write(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        content: &mut Entry<impl Read>,
        map: Option<SparseMap>,
    ) -> io::Result<()> {
        remove(parent, name)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let file = fs::File::from(openat(parent, name, flags, Mode::from_bits_truncate(0o600))?);
        let mut file = io::BufWriter::with_capacity(content.size().min(WRITE_BYTES) as usize, file);
        let Some(map) = map else { return self.copy(content, &mut file) };

        // Holes take no space, so they are not counted.
        file.get_ref().set_len(map.bytes)?;
        for (offset, length) in map.regions {
            let mut region = content.by_ref().take(length);
            file.seek(SeekFrom::Start(offset))?;
            self.count(ENTRY_BYTES)?;
            self.copy(&mut region, &mut file)?;
            if region.limit() > 0 {
                return Err(sparse::invalid());
            }
        }
        Ok(())
    }

    fn copy(&mut self, content: &mut impl Read, file: &mut io::BufWriter<fs::File>) -> io::Result<()> {
        loop {
            let written = io::copy(&mut content.by_ref().take(SPACE_CHECK_BYTES), file)?;
            self.count(written)?;
            if written < SPACE_CHECK_BYTES {
                return file.flush();
            }
        }
    }

    /// Counts bytes written rather than read, because a few archive bytes can expand to any size.
    fn count(&mut self, bytes: u64) -> io::Result<()> {
        let before = self.remaining_bytes;
        let limit_error = || limit_exceeded(&format!("files of more than {CONTENT_BYTES_MAX} bytes altogether"));
        self.remaining_bytes = before.checked_sub(bytes).ok_or_else(limit_error)?;

        let is_check_due = before.div_ceil(SPACE_CHECK_BYTES) != self.remaining_bytes.div_ceil(SPACE_CHECK_BYTES);
        if is_check_due && !(self.has_space)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// An entry's file metadata.
struct Metadata {
    path: PathBuf,
    kind: EntryType,
    mode: Mode,
    owner: (Uid, Gid),
    mtime: TimeSpec,
    device: libc::dev_t,
    link: Option<PathBuf>,
    attributes: Vec<(String, Vec<u8>)>,
}

impl Metadata {
    fn read(entry: &Entry<impl Read>, pax: &PaxFields) -> io::Result<Self> {
        let header = entry.header();
        let name = pax.path("GNU.sparse.name").or(pax.path("path")).unwrap_or(entry.path()?.into_owned());
        let link = pax.path("linkpath").or(entry.link_name()?.map(|name| name.into_owned()));
        if link.iter().chain([&name]).any(|path| path.as_os_str().len() > PATH_BYTES_MAX) {
            return Err(limit_exceeded(&format!("a name of more than {PATH_BYTES_MAX} bytes")));
        }

        // Archives from before POSIX mark a directory only by its name.
        let is_old_directory = header.as_old().linkflag == [0] && name.as_os_str().as_bytes().ends_with(b"/");
        let number = |field: io::Result<Option<u32>>| field.ok().flatten().unwrap_or(0);
        let id = |key: &str, field: io::Result<u64>| {
            let id = pax.number(key)?.or(field.ok()).unwrap_or(0);
            u32::try_from(id).map_err(|_| limit_exceeded(&format!("the {key} {id} for {}", name.display())))
        };

        Ok(Metadata {
            path: sys::clean(&name),
            kind: if is_old_directory { EntryType::Directory } else { header.entry_type() },
            mode: Mode::from_bits_truncate(header.mode().unwrap_or(0o644) & 0o7777),
            owner: (Uid::from_raw(id("uid", header.uid())?), Gid::from_raw(id("gid", header.gid())?)),
            mtime: match pax.mtime() {
                Some((seconds, nanoseconds)) => TimeSpec::new(seconds, nanoseconds.into()),
                None => TimeSpec::new(header.mtime().unwrap_or(0) as i64, 0),
            },
            device: libc::makedev(number(header.device_major()), number(header.device_minor())),
            link,
            attributes: pax.attributes().filter(|(name, _)| !name.starts_with("trusted.overlay.")).collect(),
        })
    }

    /// The link target.
    fn target(&self) -> io::Result<&Path> {
        self.link.as_deref().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn make_node(&self, parent: &OwnedFd, name: &OsStr, kind: SFlag) -> io::Result<()> {
        remove(parent, name)?;
        Ok(mknodat(parent, name, kind, self.mode, self.device)?)
    }

    /// Sets a new file's owner, attributes, permissions and times.
    fn apply(&self, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let (uid, gid) = self.owner;
        fchownat(parent, name, Some(uid), Some(gid), AtFlags::AT_SYMLINK_NOFOLLOW)?;

        for (attribute, value) in &self.attributes {
            // Best effort: a file system may lack them, and only security.capability matters to many.
            let _ = set_attribute(parent, name, attribute, value);
        }

        if self.kind != EntryType::Symlink {
            // After chown, which clears set-user-ID bits.
            fchmodat(parent, name, self.mode, FchmodatFlags::FollowSymlink)?;
        }
        set_time(parent, name, self.mtime);
        Ok(())
    }
}

/// Creates a directory, leaving an existing one and its contents.
fn make_directory(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match mkdirat(parent, name, Mode::from_bits_truncate(0o755)) {
        Err(nix::Error::EEXIST) if is_directory(parent, name) => Ok(()),
        Err(nix::Error::EEXIST) => {
            remove(parent, name)?;
            Ok(mkdirat(parent, name, Mode::from_bits_truncate(0o755))?)
        }
        result => Ok(result?),
    }
}

/// Hides a path of the lower layers. An entry of this layer with that path stays.
fn create_whiteout(root: &OwnedFd, path: &Path) -> io::Result<()> {
    let Some((dir, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    let parent = match sys::open_in_root(root.as_raw_fd(), dir, OFlag::O_PATH | OFlag::O_DIRECTORY) {
        // A later entry has replaced the directory.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        parent => parent?,
    };

    match mknodat(&parent, name, SFlag::S_IFCHR, Mode::empty(), 0) {
        Err(nix::Error::EEXIST) if is_directory(&parent, name) => {
            set_attribute(&parent, name, "trusted.overlay.opaque", b"y")
        }
        Ok(()) | Err(nix::Error::EEXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Sets an extended attribute on a directory entry without following symlinks.
fn set_attribute(dir: &OwnedFd, name: &OsStr, attribute: &str, value: &[u8]) -> io::Result<()> {
    let mut path = OsString::from(sys::fd_path(dir));
    path.push("/");
    path.push(name);

    let path = sys::cstring(path.as_bytes())?;
    let attribute = sys::cstring(attribute)?;
    // SAFETY: all pointers live for the call and the length is the value's.
    let result = unsafe { libc::lsetxattr(path.as_ptr(), attribute.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    sys::check(result as libc::c_long).map(drop)
}

fn set_time(dir: &OwnedFd, name: &OsStr, time: TimeSpec) {
    use nix::sys::stat::{UtimensatFlags, utimensat};
    let name = if name.is_empty() { OsStr::new(".") } else { name };
    let _ = utimensat(dir, name, &time, &time, UtimensatFlags::NoFollowSymlink);
}

fn is_directory(parent: &OwnedFd, name: &OsStr) -> bool {
    let stat = nix::sys::stat::fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW);
    stat.is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFDIR)
}

/// Later entries of the same name win, as with every tar.
fn remove(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(nix::Error::ENOENT) => Ok(()),
        Err(nix::Error::EISDIR | nix::Error::EPERM) => {
            let mut path = PathBuf::from(sys::fd_path(parent));
            path.push(name);
            skiff_tree::remove_dir_all(path)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unpack(source: impl Read, target: &Path) -> io::Result<()> {
        super::unpack(source, target, &Outline::default(), &|| true)
    }
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    fn tar_of(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, kind, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            header.set_uid(0);
            header.set_gid(0);
            // Written raw, because the library would reject these malicious paths.
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            let body = match kind {
                EntryType::Regular => content.as_bytes(),
                _ => {
                    header.as_old_mut().linkname[..content.len()].copy_from_slice(content.as_bytes());
                    &[]
                }
            };
            header.set_size(body.len() as u64);
            header.set_cksum();
            builder.append(&header, body).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn confines_layers_and_converts_whiteouts() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("unpack");
        let dir = temp.path().join("dir");
        let target = dir.join("layer");
        fs::create_dir_all(&target).unwrap();
        let tar = tar_of(&[
            ("bin/", EntryType::Directory, ""),
            ("bin/sh", EntryType::Regular, "shell"),
            ("bin/hard", EntryType::Link, "bin/sh"),
            ("out", EntryType::Symlink, "../../.."),
            ("out/escaped", EntryType::Regular, "x"),
            ("../../../climbed", EntryType::Regular, "x"),
            ("etc/.wh.gone", EntryType::Regular, ""),
            ("opt/.wh..wh..opq", EntryType::Regular, ""),
            ("twice", EntryType::Regular, "one"),
            ("twice", EntryType::Regular, "two"),
        ]);
        unpack(&tar[..], &target).unwrap();
        assert_eq!(fs::read_to_string(target.join("bin/hard")).unwrap(), "shell");
        assert_eq!(fs::metadata(target.join("bin/sh")).unwrap().nlink(), 2);
        assert!(target.join("escaped").exists() && target.join("climbed").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing beside the layer");
        let whiteout = fs::symlink_metadata(target.join("etc/gone")).unwrap();
        assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0);
        assert_eq!(fs::read_to_string(target.join("twice")).unwrap(), "two");
    }

    #[test]
    #[ignore = "needs root"]
    fn rejects_malicious_names() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("hostile");
        let dir = temp.path().join("dir");
        let target = dir.join("layer");
        fs::create_dir_all(dir.join("beside")).unwrap();
        let check = |entries: &[(&str, EntryType, &str)], is_accepted: bool| {
            let _ = skiff_tree::remove_dir_all(&target);
            fs::create_dir_all(&target).unwrap();
            assert_eq!(unpack(&tar_of(entries)[..], &target).is_ok(), is_accepted, "{entries:?}");
            assert!(dir.join("beside").is_dir(), "{entries:?}");
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "{entries:?}");
        };
        for name in [".wh.", ".wh..", ".wh...", "a/.wh.", "a/.wh..", "a/.wh..."] {
            check(&[("a/b", EntryType::Regular, "x"), (name, EntryType::Regular, "")], false);
        }
        check(&[("a/.wh....", EntryType::Regular, "")], true);
        // An escaping link is resolved within the layer, where no such name exists.
        check(&[("l", EntryType::Symlink, ".."), ("l/.wh.beside", EntryType::Regular, "")], true);
        check(&[("h", EntryType::Link, "../beside")], false);
        check(&[("l", EntryType::Symlink, "/"), ("h", EntryType::Link, "l/../../beside")], false);
    }

    #[test]
    fn detects_compression() {
        use std::io::Write;
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"hello").unwrap();
        let zstd = [0x28, 0xb5, 0x2f, 0xfd, 0x04, 0x58, 0x29, 0, 0, b'h', b'e', b'l', b'l', b'o'];

        let check = |bytes: &[u8], expected: Option<&[u8]>| {
            let mut out = Vec::new();
            let result = decompress(bytes).and_then(|mut reader| reader.read_to_end(&mut out));
            assert_eq!(result.is_ok().then_some(out.as_slice()), expected);
        };

        check(b"hello", Some(b"hello"));
        check(b"", Some(b""));
        check(&[0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7], Some(b""));
        check(&gzip.finish().unwrap(), Some(b"hello"));

        let mut out = Vec::new();
        if decompress(&zstd[..]).and_then(|mut reader| reader.read_to_end(&mut out)).is_ok() {
            assert_eq!(out, b"hello");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_file_capability_with_a_line_feed_is_kept() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("xattr");
        let dir = temp.path().to_owned();
        // CAP_DAC_OVERRIDE and CAP_FOWNER.
        let value = [[1, 0, 0, 2], [0x0a, 0, 0, 0], [0; 4], [0; 4], [0; 4]].concat();
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_pax_extensions([("SCHILY.xattr.security.capability", &value[..])]).unwrap();
        let files = tar_of(&[("with", EntryType::Regular, "x"), ("without", EntryType::Regular, "x")]);
        unpack(&[&builder.get_ref()[..], &files[..]].concat()[..], &dir).unwrap();
        let stored = ["with", "without"].map(|name| sys::attribute(&dir.join(name), c"security.capability"));
        assert_eq!(stored, [Some(value), None]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_whiteout_spares_its_own_layer_in_any_order() {
        skiff_test_support::require_root();

        let mut entries = [".wh.file", "file", ".wh.dir", "dir/new"].map(|name| (name, EntryType::Regular, "x"));
        for _ in 0..2 {
            let temp = skiff_test_support::temp_dir("whiteout");
            unpack(&tar_of(&entries)[..], temp.path()).unwrap();

            assert!(temp.path().join("file").is_file() && temp.path().join("dir/new").is_file());
            assert_eq!(sys::attribute(&temp.path().join("dir"), c"trusted.overlay.opaque").unwrap(), b"y");
            entries.reverse();
        }
    }

    #[test]
    #[ignore = "needs root and GNU tar"]
    fn unpacks_every_sparse_format_of_gnu_tar() {
        skiff_test_support::require_root();

        use std::os::unix::fs::FileExt;

        let source = skiff_test_support::temp_dir("sparse");
        let name = "long\n".repeat(30);
        let file = fs::File::create(source.path().join(&name)).unwrap();
        (1..60).for_each(|region| file.write_all_at(b"data", region << 16).unwrap());
        file.set_len(4 << 20).unwrap();

        for format in ["--sparse-version=0.0", "--sparse-version=0.1", "--sparse-version=1.0"] {
            let flags = ["-cS", "--format=pax", format, "--owner=:3000000", "--mtime=@5.25", "--pax-option=comment=x"];
            let tar = std::process::Command::new("tar").current_dir(source.path()).args(flags).arg(&name).output();
            let target = skiff_test_support::temp_dir("sparse");
            unpack(&tar.unwrap().stdout[..], target.path()).unwrap();

            let path = target.path().join(&name);
            let metadata = path.metadata().unwrap();
            assert!(fs::read(path).unwrap() == fs::read(source.path().join(&name)).unwrap(), "{format}");
            assert!(metadata.blocks() * 512 < metadata.len(), "{format}");
            assert_eq!((metadata.uid(), metadata.mtime(), metadata.mtime_nsec()), (3_000_000, 5, 250_000_000));
            assert_eq!(fs::read_dir(target.path()).unwrap().count(), 1, "{format}");
        }
    }
}

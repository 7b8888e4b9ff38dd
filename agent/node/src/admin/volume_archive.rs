//! Packs a `local-path` volume into a tar archive while its pods run, and unpacks it again.
//!
//! The first pass copies everything. The pods are then paused, and a second pass copies what has changed, so that the
//! result is the volume at one moment. The archive has the first pass under `data`, the entry `removed`, and the second
//! pass.
//!
//! A pod can replace any path with a symbolic link at any time, so every file is opened relative to its directory and
//! without following links.

use super::spool::Spool;
use anyhow::Context as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const DATA: &str = "data";
/// The paths that the first pass copied and that are gone or replaced, separated by NUL.
const REMOVED: &str = "removed";
/// A write to a mapped page that is already dirty does not update the file's times, and the kernel cleans pages within
/// about 35 s. Files that changed this long before the first pass are therefore copied again too.
const CHANGE_MARGIN_SECONDS: i64 = 60;
const DEPTH_MAX: usize = 256;

/// The inode and file type of each path.
type Files = BTreeMap<PathBuf, (u64, u32)>;

/// Writes the archive. `pause` is called between the passes, and the function that it returns after them.
///
/// The second pass goes to a spool in `scratch`, so that the pause does not depend on the speed of `output`. If it
/// needs more than `scratch_bytes`, it goes to `output` during the pause.
pub fn pack<R: FnOnce() -> T, T>(
    volume: &Path,
    scratch: &Path,
    scratch_bytes: impl FnOnce() -> io::Result<u64>,
    output: impl Write,
    pause: impl FnOnce() -> R,
) -> io::Result<T> {
    let since = jiff::Timestamp::now().as_second() - CHANGE_MARGIN_SECONDS;
    let root = open(volume)?;
    let mut tar = tar::Builder::new(output);
    let mut first = Files::new();
    walk(&root, Path::new(DATA), &mut |path, file, meta| {
        first.insert(path.to_owned(), identity(meta));
        append(&mut tar, path, file, meta)
    })?;

    // A reflink writes a file's dirty pages first, which would lengthen the pause.
    nix::unistd::syncfs(File::open(volume)?)?;
    let spool = Spool::create(scratch, scratch_bytes()?);

    let resume = pause();
    let rest = second_pass(&root, &first, since, spool, &mut tar);
    let outcome = resume();

    if let Some((spool, changes)) = rest? {
        append_removed(&mut tar, &first, &changes.kept)?;
        for (path, meta, link_target, offset) in &changes.files {
            append_entry(&mut tar, path, meta, link_target, || spool.read_from(*offset))?;
        }
    }
    tar.into_inner()?;
    Ok(outcome)
}

#[derive(Default)]
struct Changes {
    /// The paths of the first pass that are still the same inode.
    kept: BTreeSet<PathBuf>,
    /// The new and changed files, each with its link target and its offset in the spool.
    files: Vec<(PathBuf, Metadata, PathBuf, u64)>,
}

/// Returns the changes if they are all in the spool, and otherwise appends them to the archive.
fn second_pass(
    root: &File,
    first: &Files,
    since: i64,
    mut spool: io::Result<Spool>,
    tar: &mut tar::Builder<impl Write>,
) -> io::Result<Option<(Spool, Changes)>> {
    let mut changes = Changes::default();
    walk(root, Path::new(DATA), &mut |path, file, meta| {
        let has_kept_parent = path == Path::new(DATA) || path.parent().is_some_and(|dir| changes.kept.contains(dir));
        if has_kept_parent && first.get(path) == Some(&identity(meta)) {
            changes.kept.insert(path.to_owned());
            if meta.ctime() < since {
                return Ok(());
            }
        }

        let mut offset = 0;
        if meta.is_file()
            && let Ok(usable) = &mut spool
        {
            match usable.add(&File::open(through(file))?, meta.len()) {
                Ok(added) => offset = added,
                Err(error) => spool = Err(error),
            }
        }
        changes.files.push((path.to_owned(), meta.clone(), link_target(file, meta)?, offset));
        Ok(())
    })?;

    match spool {
        Ok(spool) => return Ok(Some((spool, changes))),
        Err(error) => tracing::debug!("sending a volume's changes during the pause, without a spool: {error}"),
    }

    // The pods may resume before this ends. A file that they then replace with another type could not be unpacked.
    let changed: Files = changes.files.into_iter().map(|(path, meta, ..)| (path, identity(&meta))).collect();
    append_removed(tar, first, &changes.kept)?;
    walk(root, Path::new(DATA), &mut |path, file, meta| match changed.get(path) {
        Some((_, file_type)) if *file_type == identity(meta).1 => append(tar, path, file, meta),
        _ => Ok(()),
    })?;
    Ok(None)
}

fn append_removed(tar: &mut tar::Builder<impl Write>, first: &Files, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    let removed: Vec<_> =
        first.keys().filter(|path| !kept.contains(*path)).map(|path| path.as_os_str().as_bytes()).collect();
    let removed = removed.join(&0);

    let mut header = tar::Header::new_gnu();
    header.set_size(removed.len() as u64);
    tar.append_data(&mut header, REMOVED, &removed[..])
}

fn identity(meta: &Metadata) -> (u64, u32) {
    (meta.ino(), meta.mode() & libc::S_IFMT)
}

/// Returns a handle to the path itself. It opens no device and follows no link.
fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)
}

fn through(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

type Visit<'v> = dyn FnMut(&Path, &File, &Metadata) -> io::Result<()> + 'v;

/// Visits a file, then everything below it. Files that disappear meanwhile are skipped.
fn walk(file: &File, path: &Path, visit: &mut Visit<'_>) -> io::Result<()> {
    let meta = file.metadata()?;
    visit(path, file, &meta).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    if !meta.is_dir() {
        return Ok(());
    }
    if path.components().count() > DEPTH_MAX {
        return Err(io::Error::other(format!("its directories are nested more than {DEPTH_MAX} deep")));
    }
    let names: Vec<_> =
        std::fs::read_dir(through(file))?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
    names.iter().try_for_each(|name| match open(&through(file).join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        child => walk(&child?, &path.join(name), visit),
    })
}

fn link_target(file: &File, meta: &Metadata) -> io::Result<PathBuf> {
    Ok(if meta.is_symlink() { nix::fcntl::readlinkat(file, "")?.into() } else { PathBuf::new() })
}

fn append(tar: &mut tar::Builder<impl Write>, path: &Path, file: &File, meta: &Metadata) -> io::Result<()> {
    append_entry(tar, path, meta, &link_target(file, meta)?, || File::open(through(file)))
}

/// Appends a directory, a regular file or a symbolic link. Sockets, pipes and devices hold no data.
fn append_entry<R: Read>(
    tar: &mut tar::Builder<impl Write>,
    path: &Path,
    meta: &Metadata,
    link_target: &Path,
    content: impl FnOnce() -> io::Result<R>,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_metadata(meta);
    if meta.is_symlink() {
        tar.append_link(&mut header, path, link_target)
    } else if meta.is_dir() {
        tar.append_data(&mut header, path, io::empty())
    } else if meta.is_file() {
        // The size may change while the file is read, and then the second pass copies it again.
        tar.append_data(&mut header, path, content()?.chain(io::repeat(0)).take(meta.len()))
    } else {
        Ok(())
    }
}

/// Unpacks an archive in the empty directory `dir`, and returns the path of the volume in it.
pub fn unpack(archive: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    let dir = dir.canonicalize()?;
    let mut tar = tar::Archive::new(io::BufReader::new(File::open(archive)?));
    tar.set_preserve_permissions(true);
    tar.set_preserve_ownerships(true);
    for entry in tar.entries()? {
        let mut entry = entry?;
        if *entry.path_bytes() != *REMOVED.as_bytes() {
            entry.unpack_in(&dir)?;
            continue;
        }
        let mut paths = Vec::new();
        entry.read_to_end(&mut paths)?;
        for path in paths.split(|byte| *byte == 0).filter(|path| !path.is_empty()) {
            remove(&dir, Path::new(OsStr::from_bytes(path))).context("applying the removals")?;
        }
    }
    Ok(dir.join(DATA))
}

/// Removes a path below `dir`, if it is there and is not behind a symbolic link.
fn remove(dir: &Path, path: &Path) -> io::Result<()> {
    let path = dir.join(path);
    let is_inside = |parent: &Path| parent.starts_with(dir) && parent.canonicalize().is_ok_and(|real| real == parent);
    match path.symlink_metadata().ok().filter(|_| path.file_name().is_some() && path.parent().is_some_and(is_inside)) {
        Some(meta) if meta.is_dir() => std::fs::remove_dir_all(path),
        Some(_) => std::fs::remove_file(path),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(dir: &Path, script: &str) -> String {
        let done = std::process::Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
        assert!(done.status.success(), "{script}: {done:?}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    }

    #[test]
    fn the_copy_is_the_volume_at_the_pause() {
        for scratch_bytes in [u64::MAX, 8192, 0] {
            check_copy(scratch_bytes);
        }
    }

    fn check_copy(scratch_bytes: u64) {
        let temp = skiff_test_support::temp_dir("volume-archive");
        let base = temp.path().join("base");
        let (volume, archive) = (base.join("volume"), base.join("archive"));
        std::fs::create_dir_all(&volume).unwrap();
        let long = "n".repeat(200);
        let before = format!(
            "mkdir ../out ../host old dir; echo secret >../host/key; echo 1 >old/a; echo 2 >dir/key; echo 3 >grows; \
             echo 4 >gone; echo 5 >file; echo 6 >{long}; ln -s ../host link; chmod 2770 .; chmod 400 {long}"
        );
        sh(&volume, &before);
        let changes = "mv old new; rm -r dir gone file; ln -s ../host dir; mkdir file; echo 7 >file/b; echo 8 >>grows";
        let list = "find . -printf '%p %y %m %U %l\\n' | sort; find . -type f | sort | xargs cat";
        let pause = || {
            sh(&volume, changes);
            || sh(&volume, list)
        };
        let expected = pack(&volume, &base, || Ok(scratch_bytes), File::create(&archive).unwrap(), pause).unwrap();
        let restored = unpack(&archive, &base.join("out")).unwrap();
        assert_eq!(sh(&restored, list), expected);
        assert_eq!(sh(&base, "cat host/key; grep -c secret archive || true"), "secret\n0\n");
    }
}

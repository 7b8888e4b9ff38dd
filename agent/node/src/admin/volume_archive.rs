//! Packs a `local-path` volume into a tar archive while its pods run, and unpacks it again.
//!
//! The first pass copies everything. The pods are then paused, and a second pass copies what has changed, so that the
//! result is the volume at one moment. The archive has the first pass under `data`, the entry `removed`, and the second
//! pass.
//!
//! A pod can replace any path with a symbolic link at any time, so every file is opened relative to its directory and
//! without following links.

use anyhow::Context as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Seek as _, Write};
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

/// Writes the archive. `pause` is called between the passes, and the function that it returns after them. `scratch` is
/// a directory for the second pass, so that the pause does not depend on the speed of `output`.
pub fn pack<R: FnOnce() -> T, T>(
    volume: &Path,
    scratch: &Path,
    output: impl Write,
    pause: impl FnOnce() -> R,
) -> io::Result<T> {
    let since = jiff::Timestamp::now().as_second() - CHANGE_MARGIN_SECONDS;
    let root = open(volume)?;
    let (mut tar, mut first) = (tar::Builder::new(output), Files::new());
    walk(&root, Path::new(DATA), &mut |path, file, meta| {
        first.insert(path.to_owned(), identity(meta));
        append(&mut tar, path, file, meta)
    })?;
    let changes = File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(scratch)?;
    let (mut second, mut kept) = (tar::Builder::new(io::BufWriter::new(changes)), BTreeSet::new());
    let resume = pause();
    let walked = walk(&root, Path::new(DATA), &mut |path, file, meta| {
        let has_kept_parent = path == Path::new(DATA) || path.parent().is_some_and(|parent| kept.contains(parent));
        let is_kept = has_kept_parent && first.get(path) == Some(&identity(meta));
        if is_kept {
            kept.insert(path.to_owned());
        }
        if is_kept && meta.ctime() < since { Ok(()) } else { append(&mut second, path, file, meta) }
    });
    let outcome = resume();
    walked?;
    let removed: Vec<_> =
        first.keys().filter(|path| !kept.contains(*path)).map(|path| path.as_os_str().as_bytes()).collect();
    let (removed, mut header) = (removed.join(&0), tar::Header::new_gnu());
    header.set_size(removed.len() as u64);
    tar.append_data(&mut header, REMOVED, &removed[..])?;
    let mut changes = second.into_inner()?.into_inner()?;
    changes.rewind()?;
    io::copy(&mut changes, tar.get_mut())?;
    tar.into_inner()?;
    Ok(outcome)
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

/// Appends a directory, a regular file or a symbolic link. Sockets, pipes and devices hold no data.
fn append(tar: &mut tar::Builder<impl Write>, path: &Path, file: &File, meta: &Metadata) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_metadata(meta);
    if meta.is_symlink() {
        tar.append_link(&mut header, path, nix::fcntl::readlinkat(file, "")?)
    } else if meta.is_dir() {
        tar.append_data(&mut header, path, io::empty())
    } else if meta.is_file() {
        // The size may change while the file is read, and then the second pass copies it again.
        tar.append_data(&mut header, path, File::open(through(file))?.chain(io::repeat(0)).take(meta.len()))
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
        let expected = pack(&volume, &base, File::create(&archive).unwrap(), pause).unwrap();
        let restored = unpack(&archive, &base.join("out")).unwrap();
        assert_eq!(sh(&restored, list), expected);
        assert_eq!(sh(&base, "cat host/key; grep -c secret archive || true"), "secret\n0\n");
    }
}

//! Copies a directory of an image into a volume, with owners, modes, times, hard links, holes and extended attributes.
//!
//! A running container may have the volume mounted and replace any entry with a link. So entries are only ever created
//! exclusively below an open directory, and changed through their descriptors.

use crate::sys::{self, fd_path, open_in_root};
use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::unistd::{Whence, lseek};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, FileTimes, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};

/// The kernel's limit for an attribute's value, and for a file's list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// What to do with devices and FIFOs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SpecialFiles {
    /// Only for a target that no container can reach yet, because their modes are set by path.
    Copy,
    Skip,
}

/// Copies the entries and the metadata of `source` to the empty directory `target`.
pub fn copy(source: &Path, target: &File, special: SpecialFiles) -> io::Result<()> {
    let open_dir = |below: &Path| open_in_root(target.as_raw_fd(), below, OFlag::O_DIRECTORY).map(File::from);
    let mut first_names = HashMap::<_, (PathBuf, OsString)>::new();
    let mut pending = vec![PathBuf::new()];

    while let Some(below) = pending.pop() {
        let dir = open_dir(&below)?;
        for entry in fs::read_dir(source.join(&below))? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let inode = (metadata.dev(), metadata.ino());
            let to = inside(&dir).join(entry.file_name());

            if metadata.is_dir() {
                fs::create_dir(to)?;
                pending.push(below.join(entry.file_name()));
                continue;
            }
            // A file system without hard links gets another copy.
            if let Some((parent, name)) = first_names.get(&inode)
                && fs::hard_link(inside(&open_dir(parent)?).join(name), &to).is_ok()
            {
                continue;
            }

            copy_entry(&entry.path(), &metadata, &to, special)?;
            if metadata.nlink() > 1 {
                first_names.insert(inode, (below.clone(), entry.file_name()));
            }
        }
        copy_metadata(&File::open(source.join(&below))?, &dir)?;
    }
    Ok(())
}

/// A path to an open directory.
pub fn inside(dir: &File) -> PathBuf {
    fd_path(dir).into()
}

fn copy_entry(from: &Path, metadata: &Metadata, to: &Path, special: SpecialFiles) -> io::Result<()> {
    let set_owner = || lchown(to, Some(metadata.uid()), Some(metadata.gid()));

    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
        set_owner()?;
    } else if metadata.is_file() {
        let source = File::open(from)?;
        let file = File::options().write(true).create_new(true).mode(0o600).open(to)?;
        copy_content(&source, &file)?;
        copy_metadata(&source, &file)?;
    } else if special == SpecialFiles::Copy {
        mknod(to, SFlag::from_bits_truncate(metadata.mode()), Mode::empty(), metadata.rdev())?;
        set_owner()?;
        fs::set_permissions(to, metadata.permissions())?;
    }
    Ok(())
}

fn copy_content(mut from: &File, mut to: &File) -> io::Result<()> {
    let mut end = 0;
    loop {
        let start = match lseek(from, end, Whence::SeekData) {
            Err(nix::Error::ENXIO) => return to.set_len(from.metadata()?.len()),
            start => start?,
        };
        end = lseek(from, start, Whence::SeekHole)?;

        from.seek(SeekFrom::Start(start as u64))?;
        to.seek(SeekFrom::Start(start as u64))?;
        io::copy(&mut from.take((end - start) as u64), &mut to)?;
    }
}

/// Copies the owner first, because changing it clears set-user-ID bits and file capabilities.
pub fn copy_metadata(from: &File, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;
    fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    to.set_permissions(metadata.permissions())?;
    to.set_times(FileTimes::new().set_modified(metadata.modified()?))?;

    match copy_attributes(from, to) {
        // Network file systems have no attributes, or deny some.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTSUP | libc::EPERM | libc::EACCES)) => Ok(()),
        copied => copied,
    }
}

/// Copies the attributes that programs use. The others, such as SELinux labels, belong to the host.
fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    const PREFIXES: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];

    let mut buffer = vec![0u8; ATTRIBUTE_BYTES_MAX];
    // SAFETY: the buffer outlives the call, and the length is its own.
    let length = unsafe { libc::flistxattr(from.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
    let names = buffer[..sys::check(length as libc::c_long)? as usize].to_vec();

    for name in names.split(|byte| *byte == 0).filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix))) {
        let name = sys::cstring(name)?;
        // SAFETY: the name and the buffer outlive the calls, and neither length exceeds the buffer's.
        unsafe {
            let length = libc::fgetxattr(from.as_raw_fd(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len());
            let length = sys::check(length as libc::c_long)? as usize;
            sys::check(libc::fsetxattr(to.as_raw_fd(), name.as_ptr(), buffer.as_ptr().cast(), length, 0).into())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(dir: &Path, script: &str) -> String {
        let output = std::process::Command::new("sh").current_dir(dir).args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn a_copy_has_the_metadata_links_and_holes_of_its_source() {
        skiff_test_support::require_root();

        let [source, target] = ["source", "target"].map(skiff_test_support::temp_dir);
        let create = "mkdir d; echo x >d/a; ln d/a b; ln -s /missing link; mkfifo -m 666 fifo; touch empty
            truncate -s 1M holes; echo x >>holes; truncate -s 2M holes; chown -hR 7:8 .; chmod 4711 b";
        sh(source.path(), create);
        let file = File::open(source.path().join("b")).unwrap();
        let capability = [[1u8, 0, 0, 2], [2, 0, 0, 0], [0; 4], [0; 4], [0; 4]].concat();
        let name = c"security.capability";
        // SAFETY: the pointers outlive the call, and the length is the value's.
        unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), capability.as_ptr().cast(), capability.len(), 0) };

        copy(source.path(), &File::open(target.path()).unwrap(), SpecialFiles::Copy).unwrap();

        let describe = "stat -c '%N %A %u:%g %h' . * d/a; stat -c %y d b; cksum b empty holes";
        assert_eq!(sh(target.path(), describe), sh(source.path(), describe));
        assert!(target.path().join("holes").metadata().unwrap().blocks() < 1000);
        assert_eq!(sys::attribute(&target.path().join("d/a"), name), Some(capability));
    }
}

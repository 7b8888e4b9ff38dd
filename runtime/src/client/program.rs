//! Provides the copy of this program that pod helpers and the data plane run.
//!
//! A container can get hold of the executable of the process that started it, so that file must never be writable. It
//! cannot be the installed binary either, which an operator may overwrite while pods run. The copy is a file behind an
//! overlay mount without an upper layer, whose pages the kernel can reclaim. A sealed memfd is the fallback.

use crate::{private, sys};
use nix::fcntl::{FcntlArg, OFlag, SealFlag, fcntl, openat};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::stat::Mode;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The environment variable that names a directory for the copy, which several nodes on one machine can share.
pub const BINARY_CACHE: &str = "SKIFF_BINARY_CACHE";

const RUNNING: &str = "/proc/self/exe";
const FILE_NAME: &str = "skiff";
/// The copy may take at most a tenth of a disk's free space.
const FREE_SPACE_FACTOR: u64 = 10;
const BLOCK_BYTES: usize = 64 * 1024;

/// The path at which this process and its children can execute the copy. The first call prepares it.
pub(super) fn path(state_dir: &Path) -> io::Result<PathBuf> {
    static COPY: OnceLock<OwnedFd> = OnceLock::new();
    static PREPARING: Mutex<()> = Mutex::new(());

    let _preparing = PREPARING.lock();
    if let Some(copy) = COPY.get() {
        return Ok(sys::fd_path(copy).into());
    }

    let cache = std::env::var_os(BINARY_CACHE).filter(|dir| !dir.is_empty());
    let dir = cache.as_ref().map_or(state_dir, Path::new).join("binary");
    let copy = on_disk(Path::new(RUNNING), &dir).or_else(|error| {
        tracing::info!(dir = %dir.display(), "keeping the helpers' copy of the binary in memory: {error}");
        in_memory(Path::new(RUNNING))
    })?;
    Ok(sys::fd_path(COPY.get_or_init(|| copy)).into())
}

fn on_disk(program: &Path, dir: &Path) -> io::Result<OwnedFd> {
    private::dir(dir)?;
    let locked = File::open(dir)?;
    if locked.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::Error::other("the directory belongs to another user"));
    }
    locked.lock()?;

    // Through the descriptor, the paths are short, need no escaping, and stay in the directory that was checked.
    let copy = open_copy(program, Path::new(&sys::fd_path(&locked)));
    // A child that another thread has just forked would hold the lock beyond the descriptor's life.
    locked.unlock()?;
    copy
}

fn open_copy(program: &Path, dir: &Path) -> io::Result<OwnedFd> {
    // Without an upper layer, overlayfs needs two lower ones.
    let layer = dir.join("current");
    let empty = dir.join("empty");
    private::dir(&layer)?;
    private::dir(&empty)?;

    // Comparing the content also finds a copy that a power cut has damaged, so no write needs a sync.
    let copy = layer.join(FILE_NAME);
    if !copy.try_exists()? {
        write_copy(program, &layer)?;
    } else if !have_same_content(program, &copy)? {
        // Running helpers keep the unlinked file.
        fs::remove_file(&copy)?;
        write_copy(program, &layer)?;
    }

    let mount = sys::read_only_overlay(&format!("{}:{}", layer.display(), empty.display()))?;
    Ok(openat(&mount, FILE_NAME, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?)
}

fn write_copy(program: &Path, layer: &Path) -> io::Result<()> {
    let mut source = File::open(program)?;
    let disk = statvfs(layer)?;
    if disk.blocks_available() * disk.fragment_size() < source.metadata()?.len() * FREE_SPACE_FACTOR {
        return Err(io::Error::other("the disk has too little free space"));
    }

    let mut copy = File::options().write(true).create_new(true).mode(0o555).open(layer.join(FILE_NAME))?;
    io::copy(&mut source, &mut copy).map(drop)
}

fn have_same_content(left: &Path, right: &Path) -> io::Result<bool> {
    let mut left = File::open(left)?;
    let mut right = File::open(right)?;
    if left.metadata()?.len() != right.metadata()?.len() {
        return Ok(false);
    }

    let mut expected = vec![0; BLOCK_BYTES];
    let mut found = vec![0; BLOCK_BYTES];
    loop {
        let count = left.read(&mut expected)?;
        if count == 0 {
            return Ok(true);
        }
        right.read_exact(&mut found[..count])?;
        if expected[..count] != found[..count] {
            return Ok(false);
        }
    }
}

fn in_memory(program: &Path) -> io::Result<OwnedFd> {
    let mut copy = executable_memfd()?;
    io::copy(&mut File::open(program)?, &mut copy)?;

    let seals = SealFlag::F_SEAL_SEAL | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_WRITE;
    fcntl(&copy, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(copy.into())
}

/// Creates an empty file in memory that can be sealed and executed, also with `vm.memfd_noexec=1`.
pub fn executable_memfd() -> io::Result<File> {
    let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
    match memfd_create(FILE_NAME, flags | MFdFlags::from_bits_retain(libc::MFD_EXEC)) {
        // Before Linux 6.3 the flag is unknown, and every memfd is executable.
        Err(nix::Error::EINVAL) => Ok(memfd_create(FILE_NAME, flags)?.into()),
        Err(nix::Error::EACCES) => {
            Err(io::Error::other("the sysctl vm.memfd_noexec forbids programs in memory; set it to 0 or 1"))
        }
        created => Ok(created?.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn content(copy: &OwnedFd) -> String {
        fs::read_to_string(sys::fd_path(copy)).unwrap()
    }

    fn overwrite(copy: &OwnedFd) -> io::Result<()> {
        File::options().write(true).open(sys::fd_path(copy))?.write_all(b"x")
    }

    #[test]
    #[ignore = "needs root"]
    fn a_copy_on_disk_is_read_only_and_outlives_its_program() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("program");
        let program = temp.path().join("installed");
        let dir = temp.path().join("a:b,c");
        let stored = dir.join("current/skiff");
        fs::write(&program, "one").unwrap();

        let first = on_disk(&program, &dir).unwrap();
        assert_eq!(overwrite(&first).unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);

        let inode = fs::metadata(&stored).unwrap().ino();
        on_disk(&program, &dir).unwrap();
        assert_eq!(fs::metadata(&stored).unwrap().ino(), inode, "a restart writes nothing");

        fs::write(&program, "two").unwrap();
        assert_eq!(content(&on_disk(&program, &dir).unwrap()), "two");
        assert_eq!(content(&first), "one");

        for damaged in ["", "t\0\0"] {
            fs::write(&stored, damaged).unwrap();
            assert_eq!(content(&on_disk(&program, &dir).unwrap()), "two");
        }

        std::os::unix::fs::chown(&dir, Some(1000), None).unwrap();
        assert!(on_disk(&program, &dir).unwrap_err().to_string().contains("another user"));
    }

    #[test]
    fn a_copy_in_memory_is_sealed() {
        let temp = skiff_test_support::temp_dir("program");
        let program = temp.path().join("installed");
        fs::write(&program, "one").unwrap();

        let copy = in_memory(&program).unwrap();
        assert_eq!(overwrite(&copy).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(content(&copy), "one");
    }
}

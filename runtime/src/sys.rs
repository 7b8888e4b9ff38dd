//! System calls and kernel files that nix does not wrap, and path resolution confined to a root.

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use skiff_base::mountinfo;
pub use skiff_base::path::clean;
use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

/// Turns a system call's -1 into its errno.
pub fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// A C string; a NUL inside is an error, not a panic.
pub fn cstring(text: impl Into<Vec<u8>>) -> io::Result<CString> {
    CString::new(text).map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "a NUL byte in a path or argument"))
}

/// Forks, with new namespaces for the child. 0 in the child. Only for single-threaded processes.
pub fn clone(flags: libc::c_int) -> io::Result<libc::pid_t> {
    let flags = flags | libc::SIGCHLD;
    // SAFETY: without CLONE_VM and with a null stack this is fork: the child runs on a copy of this stack. The caller
    // is single-threaded, so no lock is held by a thread that is missing in the child.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags as libc::c_ulong, 0usize, 0usize, 0usize, 0usize) };
    check(pid).map(|pid| pid as libc::pid_t)
}

/// Reaps one exited child, if there is any. nix's `waitpid` loses a child that a real-time signal has killed.
pub fn reap_child() -> Option<(libc::pid_t, ExitStatus)> {
    let mut status = 0;
    // SAFETY: the status outlives the call.
    let pid = unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG) };
    (pid > 0).then(|| (pid, ExitStatus::from_raw(status)))
}

/// Milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis() as u64
}

/// Milliseconds since boot, time asleep included: the clock of leases (CLOCK_BOOTTIME).
pub fn boottime_ms() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the time outlives the call; this clock exists on every kernel that can run pods.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut time) };
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

/// Converts milliseconds to a `timespec`.
pub fn timespec(ms: u64) -> libc::timespec {
    libc::timespec { tv_sec: (ms / 1000) as libc::time_t, tv_nsec: ((ms % 1000) * 1_000_000) as libc::c_long }
}

/// The kernel's boot id. PIDs and start times are valid only within one boot.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Start time of a process in clock ticks after boot (field 22 of /proc/PID/stat), used to detect PID reuse.
pub fn start_time(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// `openat2` with every step, symbolic links included, confined to `root`. Needs Linux 5.6.
pub fn open_in_root(root: RawFd, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
    let text = path.as_os_str().as_encoded_bytes();
    let path = cstring(if text.is_empty() { b"." } else { text })?;

    // SAFETY: open_how is plain data for which all zeros is valid.
    let mut how: libc::open_how = unsafe { std::mem::zeroed() };
    how.flags = (flags | OFlag::O_CLOEXEC).bits() as u64;
    how.resolve = libc::RESOLVE_IN_ROOT | libc::RESOLVE_NO_MAGICLINKS;

    let mut attempts = 0;
    loop {
        // SAFETY: path and how live for the call and the size is how's own.
        let fd = unsafe { libc::syscall(libc::SYS_openat2, root, path.as_ptr(), &how, size_of::<libc::open_how>()) };
        match check(fd) {
            // A rename or mount anywhere on the host coincided with a `..` (openat2(2)).
            Err(error) if error.raw_os_error() == Some(libc::EAGAIN) && attempts < 128 => attempts += 1,
            // SAFETY: on success the descriptor is new and ours.
            result => return result.map(|fd| unsafe { OwnedFd::from_raw_fd(fd as RawFd) }),
        }
    }
}

/// The file type to create if the path is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    Dir,
    File,
}

/// Opens (`O_PATH`) a path below `root`, creating missing components. A dangling symbolic link is followed within the
/// root.
pub fn create_in_root(root: RawFd, path: &Path, kind: EntryKind) -> io::Result<OwnedFd> {
    create_in_root_at(root, path, kind, None, 0)
}

/// Called with each directory that was created.
type OnCreate<'a> = &'a dyn Fn(&OwnedFd) -> io::Result<()>;

/// [`create_in_root`] for a directory, with a hook for each one that it creates.
pub fn create_dirs_in_root(root: RawFd, path: &Path, on_create: OnCreate<'_>) -> io::Result<OwnedFd> {
    create_in_root_at(root, path, EntryKind::Dir, Some(on_create), 0)
}

fn create_in_root_at(
    root: RawFd,
    path: &Path,
    kind: EntryKind,
    on_create: Option<OnCreate<'_>>,
    depth: usize,
) -> io::Result<OwnedFd> {
    if depth > 16 {
        return Err(io::Error::from_raw_os_error(libc::ELOOP));
    }
    let path = clean(path);
    match open_in_root(root, &path, OFlag::O_PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result,
    }

    let parts: Vec<_> = path.components().collect();
    let mut prefix = PathBuf::new();
    for (index, part) in parts.iter().enumerate() {
        let is_last = index + 1 == parts.len();
        let parent = open_in_root(root, &prefix, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        let parent_path = prefix.clone();
        prefix.push(part);
        match open_in_root(root, &prefix, OFlag::O_PATH) {
            Ok(fd) if is_last => return Ok(fd),
            Ok(_) => continue,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => {}
        }

        let name = part.as_os_str();
        let result = if is_last && kind == EntryKind::File {
            let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            nix::fcntl::openat(&parent, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
        } else {
            nix::sys::stat::mkdirat(&parent, name, Mode::from_bits_truncate(0o755))
        };
        match result {
            Ok(()) => {
                if let Some(on_create) = on_create {
                    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                    on_create(&nix::fcntl::openat(&parent, name, flags, Mode::empty())?)?;
                }
            }
            Err(nix::Error::EEXIST) => {
                let target = match nix::fcntl::readlinkat(&parent, name) {
                    // Not a link: another container created the same path meanwhile.
                    Err(nix::Error::EINVAL) => continue,
                    target => target?,
                };
                let mut next = if Path::new(&target).is_absolute() { PathBuf::new() } else { parent_path };
                next.push(Path::new(&target).strip_prefix("/").unwrap_or(Path::new(&target)));
                for part in &parts[index + 1..] {
                    next.push(part);
                }
                return create_in_root_at(root, &next, kind, on_create, depth + 1);
            }
            Err(error) => return Err(error.into()),
        }
    }
    open_in_root(root, &path, OFlag::O_PATH)
}

/// A path to an open descriptor, for calls that take only paths.
pub fn fd_path(fd: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// Changes flags (and propagation) of a mount and, if wanted, of all below it. Needs Linux 5.12.
pub fn mount_setattr(mount: &impl AsRawFd, set: u64, propagation: u64, recursive: bool) -> io::Result<()> {
    // The atime modes are mutually exclusive, so the old one must be cleared.
    let attr_clr = if set & libc::MOUNT_ATTR__ATIME == 0 { 0 } else { libc::MOUNT_ATTR__ATIME };
    set_attributes(mount, libc::mount_attr { attr_set: set, attr_clr, propagation, userns_fd: 0 }, recursive)
}

/// Maps the owners of all files in a tree of [`clone_tree`] as a user namespace does (mount_setattr(2), "ID-mapped
/// mounts").
pub fn idmap(tree: &impl AsRawFd, users: &impl AsRawFd) -> io::Result<()> {
    let userns_fd = users.as_raw_fd() as u64;
    set_attributes(
        tree,
        libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, attr_clr: 0, propagation: 0, userns_fd },
        true,
    )
}

fn set_attributes(mount: &impl AsRawFd, attr: libc::mount_attr, recursive: bool) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the pointers live for the call and the size is attr's own.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            EMPTY.as_ptr(),
            flags,
            &attr,
            size_of::<libc::mount_attr>(),
        )
    };
    check(result).map(drop).map_err(|error| explain_enosys(error, "mount_setattr", "5.12"))
}

/// Creates a detached recursive copy of the mount at `source`, which is freed with its descriptor. Needs Linux 5.2.
pub fn clone_tree(source: &impl AsRawFd) -> io::Result<OwnedFd> {
    open_tree(source, libc::AT_RECURSIVE)
}

/// [`clone_tree`] without the mounts below `source`.
pub fn clone_mount(source: &impl AsRawFd) -> io::Result<OwnedFd> {
    open_tree(source, 0)
}

fn open_tree(source: &impl AsRawFd, flags: libc::c_int) -> io::Result<OwnedFd> {
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | (libc::AT_EMPTY_PATH | flags) as libc::c_uint;
    // SAFETY: the path lives for the call.
    let fd = unsafe { libc::syscall(libc::SYS_open_tree, source.as_raw_fd(), EMPTY.as_ptr(), flags) };
    // SAFETY: on success the descriptor is new and ours.
    let tree = check(fd).map(|fd| unsafe { OwnedFd::from_raw_fd(fd as RawFd) });
    tree.map_err(|error| explain_enosys(error, "open_tree", "5.2"))
}

/// Attaches a tree from [`clone_tree`] at `target` without resolving a path. Needs Linux 5.2.
pub fn attach_tree(tree: &impl AsRawFd, target: &impl AsRawFd) -> io::Result<()> {
    let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_EMPTY_PATH;
    // SAFETY: the paths live for the call.
    let result = unsafe {
        libc::syscall(libc::SYS_move_mount, tree.as_raw_fd(), EMPTY.as_ptr(), target.as_raw_fd(), EMPTY.as_ptr(), flags)
    };
    check(result).map(drop).map_err(|error| explain_enosys(error, "move_mount", "5.2"))
}

const EMPTY: &CStr = c"";

/// Replaces `ENOSYS` with an error that names the required kernel version.
fn explain_enosys(error: io::Error, call: &str, kernel_version: &str) -> io::Error {
    match error.raw_os_error() {
        Some(libc::ENOSYS) => {
            let text = format!(
                "the kernel lacks {call} (added in Linux {kernel_version}): containers need Linux 5.12 or newer"
            );
            io::Error::new(io::ErrorKind::Unsupported, text)
        }
        _ => error,
    }
}

/// Whether the mount of `fd` has `shared` propagation (mount_namespaces(7)) in the caller's mount namespace. Needs
/// Linux 5.8.
pub fn is_shared(fd: &impl AsRawFd) -> io::Result<bool> {
    // SAFETY: statx is plain data for which zeros are valid; path and result live for the call.
    let mount_id = unsafe {
        let mut stat: libc::statx = std::mem::zeroed();
        let result = libc::statx(fd.as_raw_fd(), EMPTY.as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_MNT_ID, &mut stat);
        check(result as libc::c_long)?;
        stat.stx_mnt_id
    };

    Ok(mountinfo::read_for_thread()?.iter().any(|mount| mount.id == mount_id && mount.is_shared))
}

/// Whether a descriptor is on procfs.
pub fn is_proc(fd: &impl AsRawFd) -> io::Result<bool> {
    // SAFETY: statfs is plain data for which zeros are valid, and it lives for the call.
    let kind = unsafe {
        let mut stat: libc::statfs = std::mem::zeroed();
        check(libc::fstatfs(fd.as_raw_fd(), &mut stat) as libc::c_long)?;
        stat.f_type
    };
    Ok(kind == libc::PROC_SUPER_MAGIC)
}

/// An extended attribute of at most 64 bytes, without following a link.
pub fn attribute(path: &Path, name: &CStr) -> Option<Vec<u8>> {
    let path = cstring(path.as_os_str().as_encoded_bytes()).ok()?;
    let mut value = [0u8; 64];
    // SAFETY: all pointers live for the call and the length is the buffer's.
    let length = unsafe { libc::lgetxattr(path.as_ptr(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    Some(value[..usize::try_from(length).ok()?].to_vec())
}

/// Whether a descriptor is the character device with these numbers.
pub fn is_char_device(fd: &OwnedFd, major: u32, minor: u32) -> io::Result<bool> {
    let stat = nix::sys::stat::fstat(fd)?;
    Ok(stat.st_mode & libc::S_IFMT == libc::S_IFCHR && stat.st_rdev == libc::makedev(major, minor))
}

/// Closes all descriptors from `first` on, except `keep`, which is not below `first`.
///
/// # Safety
/// The caller is a forked child that neither uses nor drops the closed descriptors afterwards.
pub unsafe fn close_all_but(first: u32, keep: RawFd) -> io::Result<()> {
    for (from, until) in [(first, keep as u32), (keep as u32 + 1, u32::MAX)] {
        if from < until {
            // SAFETY: no pointers; the caller gives up these descriptors.
            check(unsafe { libc::syscall(libc::SYS_close_range, from, until - 1, 0) })?;
        }
    }
    Ok(())
}

/// Creates a detached overlay mount of `layers`, which are separated by colons. Nothing can make it writable.
pub fn read_only_overlay(layers: &str) -> io::Result<OwnedFd> {
    const CLOEXEC: libc::c_uint = 1;
    const SET_STRING: libc::c_uint = 1;
    const CREATE: libc::c_uint = 6;
    let layers = cstring(layers)?;
    let null = std::ptr::null::<libc::c_char>();
    let attributes = libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOSUID;

    // SAFETY: the strings live for the calls, and each returned descriptor is new and ours.
    unsafe {
        let context = check(libc::syscall(libc::SYS_fsopen, c"overlay".as_ptr(), CLOEXEC))?;
        let context = OwnedFd::from_raw_fd(context as RawFd);
        let fd = context.as_raw_fd();
        check(libc::syscall(libc::SYS_fsconfig, fd, SET_STRING, c"lowerdir".as_ptr(), layers.as_ptr(), 0))?;
        check(libc::syscall(libc::SYS_fsconfig, fd, CREATE, null, null, 0))?;

        let mount = check(libc::syscall(libc::SYS_fsmount, fd, CLOEXEC, attributes))?;
        Ok(OwnedFd::from_raw_fd(mount as RawFd))
    }
}

/// Sets `O_NONBLOCK` on a descriptor.
pub fn set_nonblocking(fd: RawFd) -> io::Result<()> {
    // SAFETY: plain fcntl; the caller owns the descriptor for the call.
    let fd = unsafe { BorrowedFd::borrow_raw(fd) };
    let flags = OFlag::from_bits_retain(nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_GETFL)?);
    nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn paths_cannot_escape_the_root() {
        let temp = skiff_test_support::temp_dir("sys");
        let dir = temp.path().join("dir");
        fs::create_dir_all(dir.join("root/etc")).unwrap();
        symlink("/outside", dir.join("root/abs")).unwrap();
        symlink("../../../up", dir.join("root/etc/rel")).unwrap();
        symlink("loop", dir.join("root/loop")).unwrap();
        let root = fs::File::open(dir.join("root")).unwrap();

        let check = |path: &str, kind: EntryKind, expected: &str| {
            create_in_root(root.as_raw_fd(), Path::new(path), kind).unwrap();
            assert!(dir.join("root").join(expected).exists(), "{path} should create {expected}");
        };

        check("/a/b/c", EntryKind::Dir, "a/b/c");
        check("a/b/file", EntryKind::File, "a/b/file");
        check("/abs/x", EntryKind::Dir, "outside/x");
        check("/etc/rel", EntryKind::File, "up");
        check("../../etc/../y", EntryKind::Dir, "y");

        assert!(create_in_root(root.as_raw_fd(), Path::new("/loop/x"), EntryKind::Dir).is_err());
    }

    #[test]
    fn a_process_has_a_start_time() {
        let pid = std::process::id() as i32;
        assert_eq!(start_time(pid), start_time(pid));
        assert!(start_time(pid).is_some());
        assert!(!boot_id().is_empty());
    }
}

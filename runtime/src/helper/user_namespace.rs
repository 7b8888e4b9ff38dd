//! Per-pod user namespaces (user_namespaces(7)): the pod's root is unprivileged on the host, and its id range is
//! exclusive.
//!
//! The helper remains host root, as does a container while its mounts are set up. The container enters the namespace
//! last, and then cannot undo any mount. Images and volumes use ID-mapped mounts, so nothing that outlives the pod
//! depends on its range. The range is therefore only a lock held by the helper, and needs no record.

use crate::sys;
use caps::CapSet;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Pid, Uid, setfsgid, setfsuid, setgroups, setresgid, setresuid};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Number of user ids, and of group ids, per pod.
pub const IDS: u32 = 1 << 16;
/// Ranges start above those that useradd and systemd allocate, and end below ids that some programs treat as negative.
const FIRST_ID: u32 = 0x7000_0000;
const RANGES: u32 = 4000;

/// A user namespace, which reserves its id range until dropped.
pub struct UserNamespace {
    /// The host uid and gid of the pod's root.
    pub root: u32,
    namespace: File,
    _lock: File,
}

impl UserNamespace {
    /// Creates the namespace. `set_up` runs as its root in a child and creates the network, IPC and UTS namespaces, so
    /// that the user namespace owns them. The caller joins those.
    pub fn new(ranges: &Path, pod: &str, set_up: impl FnOnce() -> crate::Result<()>) -> io::Result<UserNamespace> {
        let (root, lock) = reserve_range(ranges, pod)?;
        let (parent_end, mut child_end) = UnixStream::pair()?;
        let pid = sys::clone(libc::CLONE_NEWUSER)?;
        if pid == 0 {
            drop(parent_end);
            let result = child_end
                .read_exact(&mut [0])
                .and_then(|()| become_root())
                .and_then(|()| set_up().map_err(io::Error::other));
            let _ = child_end.write_all(result.map_or_else(|error| error.to_string(), |()| READY.into()).as_bytes());
            let _ = child_end.shutdown(std::net::Shutdown::Write);
            let _ = child_end.read_exact(&mut [0]);
            // SAFETY: exits immediately; destructors and buffers belong to the parent.
            unsafe { libc::_exit(0) }
        }

        drop(child_end);
        let namespace = adopt(pid, root, parent_end);
        nix::sys::wait::waitpid(Pid::from_raw(pid), None)?;
        Ok(UserNamespace { root, namespace: namespace?, _lock: lock })
    }

    /// Permanently becomes the pod's root.
    pub fn enter(&self) -> io::Result<()> {
        setns(&self.namespace, CloneFlags::CLONE_NEWUSER)?;
        become_root()
    }

    /// ID-maps a detached tree, so that each pod user owns the files of the host user with the same number.
    pub fn idmap(&self, tree: &OwnedFd) -> io::Result<()> {
        sys::idmap(tree, &self.namespace).map_err(|error| {
            io::Error::other(format!("map its ids to the pod's user namespace: {error} (requires Linux 6.3 and a file system with idmapped mounts)"))
        })
    }

    /// Makes the pod's root the owner of a file.
    pub fn chown_to_root(&self, path: &Path) -> io::Result<()> {
        chown(path, Some(self.root), Some(self.root))
    }
}

/// Runs `work` with host privileges, but so that new files belong to the pod's root if it has a user namespace.
pub fn as_root_of<T>(users: Option<&UserNamespace>, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let Some(users) = users else { return work() };

    let switch = |id: u32| {
        setfsuid(Uid::from_raw(id));
        setfsgid(Gid::from_raw(id));
        // Changing the fsuid has dropped the file capabilities.
        let raised =
            caps::read(None, CapSet::Permitted).and_then(|permitted| caps::set(None, CapSet::Effective, &permitted));
        raised.map_err(|error| format!("keep capabilities: {error}"))
    };

    switch(users.root)?;
    let result = work();
    switch(0).and(result)
}

/// The child's success message.
const READY: &str = "R";

/// Writes the child's id maps and joins its namespaces. The child exits when the channel closes.
fn adopt(pid: i32, root: u32, mut channel: UnixStream) -> io::Result<File> {
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{pid}/{map}"), format!("0 {root} {IDS}"))?;
    }

    channel.write_all(&[0])?;
    let response = io::read_to_string(&channel)?;
    if response != READY {
        return Err(io::Error::other(response));
    }

    let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}"));
    for name in ["net", "ipc", "uts"] {
        setns(open(name)?, CloneFlags::empty())?;
    }
    open("user")
}

fn become_root() -> io::Result<()> {
    let uid = Uid::from_raw(0);
    let gid = Gid::from_raw(0);
    setgroups(&[])?;
    setresgid(gid, gid, gid)?;
    setresuid(uid, uid, uid)?;
    // A user change resets the flag to the host's default.
    Ok(nix::sys::prctl::set_dumpable(false)?)
}

/// Reserves a free range by locking its byte of the file, and returns its first id. The search starts at a hash of the
/// pod id, so it is short and rarely reuses a range that was just released.
fn reserve_range(ranges: &Path, pod: &str) -> io::Result<(u32, File)> {
    let file = File::options().append(true).create(true).mode(0o600).open(ranges)?;

    let mut hasher = DefaultHasher::new();
    pod.hash(&mut hasher);
    let first = hasher.finish() as u32 % RANGES;

    for range in (first..RANGES).chain(0..first) {
        let byte = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: range.into(), l_len: 1, l_pid: 0 };
        match fcntl(&file, FcntlArg::F_OFD_SETLK(&byte)) {
            Ok(_) => return Ok((FIRST_ID + range * IDS, file)),
            Err(nix::Error::EAGAIN | nix::Error::EACCES) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::Error::other(format!("all {RANGES} id ranges are in use by other pods")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_exclusive() {
        let temp = skiff_test_support::temp_dir("ranges");
        let ranges = temp.path().join("ranges");
        let reserved = ["a", "a", "a", "b"].map(|pod| reserve_range(&ranges, pod));
        let mut roots = reserved.map(|reserved| reserved.unwrap().0);
        roots.sort_unstable();

        assert!(roots[0] >= FIRST_ID && roots.windows(2).all(|pair| pair[0] + IDS <= pair[1]), "{roots:?}");
    }
}

//! A pod's own users (user_namespaces(7)): its root is nobody on the host, and no other pod has its ids.
//!
//! The helper stays the host's root, and so does a container while its mounts are made; it enters the namespace as its last step, and can undo none of
//! them then. Images and volumes are mounted with their ids shifted, so nothing that outlives the pod knows its range: that is a lock which the helper
//! holds, and needs no record.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::Path;

use caps::CapSet;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Pid, Uid, setfsgid, setfsuid, setgroups, setresgid, setresuid};

use crate::sys;

/// Users, and groups, of one pod.
pub const IDS: u32 = 1 << 16;
/// Ranges lie above what useradd and systemd hand out, and below what some programs take for negative.
const FIRST_ID: u32 = 0x7000_0000;
const RANGES: u32 = 4000;

/// The namespace, and its range for as long as this lives.
pub struct Users {
    /// The host's id of the pod's root, user and group.
    pub root: u32,
    namespace: File,
    _lock: File,
}

impl Users {
    /// Makes it. `make` runs as its root in a child and makes the namespaces of network, IPC and host name, which belong to it that way; the caller joins those.
    pub fn new(ranges: &Path, pod: &str, make: impl FnOnce() -> crate::Result<()>) -> io::Result<Users> {
        let (root, lock) = take_range(ranges, pod)?;
        let (ours, mut theirs) = UnixStream::pair()?;
        let pid = sys::clone(libc::CLONE_NEWUSER)?;
        if pid == 0 {
            drop(ours);
            let made = theirs
                .read_exact(&mut [0])
                .and_then(|()| become_root())
                .and_then(|()| make().map_err(io::Error::other));
            let _ = theirs.write_all(made.map_or_else(|error| error.to_string(), |()| READY.into()).as_bytes());
            let _ = theirs.shutdown(std::net::Shutdown::Write);
            let _ = theirs.read_exact(&mut [0]);
            // SAFETY: ends this process at once; destructors and buffers belong to the parent.
            unsafe { libc::_exit(0) }
        }
        drop(theirs);
        let namespace = adopt(pid, root, ours);
        nix::sys::wait::waitpid(Pid::from_raw(pid), None)?;
        Ok(Users { root, namespace: namespace?, _lock: lock })
    }

    /// Becomes the pod's root, for good.
    pub fn enter(&self) -> io::Result<()> {
        setns(&self.namespace, CloneFlags::CLONE_NEWUSER)?;
        become_root()
    }

    /// Through a tree that is not attached yet, the pod's users have the files of the host's users with the same numbers.
    pub fn shift(&self, tree: &OwnedFd) -> io::Result<()> {
        sys::idmap(tree, &self.namespace).map_err(|error| {
            io::Error::other(format!("shift its ids to the pod's users: {error} (this needs Linux 6.3 and a file system with idmapped mounts)"))
        })
    }

    /// Gives a file to the pod's root.
    pub fn give(&self, path: &Path) -> io::Result<()> {
        chown(path, Some(self.root), Some(self.root))
    }
}

/// What `work` makes belongs to the pod's root, if it has one of its own. It has the rights of the host's.
pub fn as_root_of<T>(users: Option<&Users>, work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let Some(users) = users else { return work() };
    let switch = |id: u32| {
        setfsuid(Uid::from_raw(id));
        setfsgid(Gid::from_raw(id));
        // The change has taken those over files away.
        let raised = caps::read(None, CapSet::Permitted).and_then(|all| caps::set(None, CapSet::Effective, &all));
        raised.map_err(|error| format!("keep capabilities: {error}"))
    };
    switch(users.root)?;
    let done = work();
    switch(0).and(done)
}

/// What the child says in place of an error.
const READY: &str = "R";

/// Gives the child its ids and takes its namespaces. It ends with the channel.
fn adopt(pid: i32, root: u32, mut channel: UnixStream) -> io::Result<File> {
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{pid}/{map}"), format!("0 {root} {IDS}"))?;
    }
    channel.write_all(&[0])?;
    let said = io::read_to_string(&channel)?;
    if said != READY {
        return Err(io::Error::other(said));
    }
    let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}"));
    for name in ["net", "ipc", "uts"] {
        setns(open(name)?, CloneFlags::empty())?;
    }
    open("user")
}

fn become_root() -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(0), Gid::from_raw(0));
    setgroups(&[])?;
    setresgid(gid, gid, gid)?;
    setresuid(uid, uid, uid)?;
    // A change of user sets it to what the host prefers.
    Ok(nix::sys::prctl::set_dumpable(false)?)
}

/// The first id of a range that nobody has: each is a byte of the file to lock. The search begins where the pod's id says, so that it is short, and a range that
/// was just given back is seldom the next.
fn take_range(ranges: &Path, pod: &str) -> io::Result<(u32, File)> {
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
    Err(io::Error::other(format!("all {RANGES} ranges of ids are taken by other pods")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_range_is_given_twice() {
        let ranges = std::env::temp_dir().join(format!("skiff-ranges-{}", std::process::id()));
        let taken = ["a", "a", "a", "b"].map(|pod| take_range(&ranges, pod));
        fs::remove_file(ranges).unwrap();
        let mut roots = taken.map(|taken| taken.unwrap().0);
        roots.sort_unstable();
        assert!(roots[0] >= FIRST_ID && roots.windows(2).all(|two| two[0] + IDS <= two[1]), "{roots:?}");
    }
}

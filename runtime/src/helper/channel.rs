//! Process forking in the helper (the per-pod shim): the fork itself, the socket on which a child reports its status
//! until `exec`, and the pause process.

use crate::sys;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, recvmsg, socketpair};
use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// A pair of connected packet sockets, parent's end first.
pub fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?)
}

/// Forks a child into the PID namespace of `pid_namespace` (or the helper's own). 0 in the child.
pub fn fork_into(pid_namespace: Option<i32>, flags: libc::c_int) -> io::Result<libc::pid_t> {
    let Some(target_pid) = pid_namespace else { return sys::clone(flags) };
    let target_namespace = fs::File::open(format!("/proc/{target_pid}/ns/pid"))?;
    let current_namespace = fs::File::open("/proc/self/ns/pid")?;
    setns(target_namespace.as_fd(), CloneFlags::CLONE_NEWPID)?;
    let result = sys::clone(flags);
    if !matches!(result, Ok(0)) {
        setns(current_namespace.as_fd(), CloneFlags::CLONE_NEWPID)?;
    }
    result
}

/// A message from a child on its channel.
#[derive(Default)]
pub struct Packet {
    /// A terminal's master.
    pub fd: Option<OwnedFd>,
    /// The socket on which the child waits for the host's hooks.
    pub hook_socket: Option<OwnedFd>,
    /// The reason the program failed to start.
    pub error: Option<String>,
}

impl Packet {
    /// Returns false if no packet is available yet. EOF counts as an empty packet.
    pub fn read(&mut self, channel: &OwnedFd) -> bool {
        let mut bytes = [0u8; 4096];
        let mut control_buffer = nix::cmsg_space!([RawFd; 1]);
        let mut slices = [io::IoSliceMut::new(&mut bytes)];
        let message = match recvmsg::<()>(
            channel.as_raw_fd(),
            &mut slices,
            Some(&mut control_buffer),
            MsgFlags::MSG_CMSG_CLOEXEC,
        ) {
            Ok(message) => message,
            Err(nix::Error::EAGAIN | nix::Error::EINTR) => return false,
            Err(_) => return true,
        };

        let count = message.bytes;
        for control in message.cmsgs().into_iter().flatten() {
            if let ControlMessageOwned::ScmRights(fds) = control {
                // SAFETY: the kernel just created the descriptor for this process.
                self.fd = fds.first().map(|fd| unsafe { OwnedFd::from_raw_fd(*fd) });
            }
        }

        self.hook_socket = self.fd.take_if(|_| bytes[0] == b'H');
        if count > 0 && bytes[0] == b'E' {
            self.error = Some(String::from_utf8_lossy(&bytes[1..count]).into_owned());
        }
        true
    }
}

/// Starts PID 1 of a shared PID namespace, which only reaps orphans.
///
/// Containers see it in `/proc`, so it drops access to the host's files and its privileges before any of them starts.
pub fn pause(pod_dir: &Path) -> io::Result<i32> {
    let empty_dir = pod_dir.join("empty");
    fs::create_dir_all(&empty_dir)?;

    let (mut parent_end, child_end) = UnixStream::pair()?;
    let pid = fork_into(None, libc::CLONE_NEWPID)?;
    if pid == 0 {
        if let Err(error) = confine_pause(&empty_dir, child_end.as_raw_fd()) {
            let _ = write!(&child_end, "{error}");
            // SAFETY: exits immediately; destructors and buffers belong to the parent.
            unsafe { libc::_exit(1) }
        }

        drop(child_end);
        let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
        let _ = nix::sys::prctl::set_name(c"skiff-pause");
        let mut child_signal = SigSet::empty();
        child_signal.add(Signal::SIGCHLD);
        loop {
            let _ = child_signal.wait();
            while sys::reap_child().is_some() {}
        }
    }

    drop(child_end);
    let error = io::read_to_string(&mut parent_end)?;
    if error.is_empty() { Ok(pid) } else { Err(io::Error::other(error)) }
}

fn confine_pause(empty_dir: &Path, channel: RawFd) -> io::Result<()> {
    // `..` does not lead out of a detached mount, also for a process that enters through /proc/1/root.
    let root = sys::clone_mount(&fs::File::open(empty_dir)?)?;
    sys::mount_setattr(&root, libc::MOUNT_ATTR_RDONLY, 0, false)?;
    nix::unistd::fchdir(root)?;
    nix::unistd::chroot(".")?;
    caps::clear(None, caps::CapSet::Permitted).map_err(|error| io::Error::other(error.to_string()))?;
    nix::sys::prctl::set_no_new_privs()?;
    // SAFETY: this process never returns to the helper's code.
    unsafe { sys::close_all_but(0, channel) }
}

//! The spawner (a zygote process): forks each pod's helper, which is much cheaper than executing this large binary.
//!
//! It is this binary under the name `skiff-spawner`, started for a runtime's first pod. It has no state that matters:
//! it exits when its socket closes, and the runtime replaces one that has died. Helpers become children of the
//! runtime's process (`CLONE_PARENT`), so they never depend on it. Between requests it creates the next pod's network
//! namespace.

use crate::cgroup::Cgroup;
use crate::sys;
use crate::wire::Decoder;
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

/// The `argv[0]` that makes the binary run as a spawner. `argv[1]` is the helpers' cgroup as JSON, `argv[2]` is padding
/// that leaves space for a helper's command line, and requests arrive on descriptor 0.
pub const SPAWNER: &str = "skiff-spawner";

/// A request for a helper, sent with two descriptors: its status channel and its log. The channel receives the helper's
/// PID (0 if the fork failed), and then `R` for ready, or `E` and an error.
#[derive(Serialize, Deserialize)]
pub struct SpawnRequest {
    /// The pod's directory.
    pub dir: PathBuf,
    /// Whether the pod needs a network namespace that the host's user namespace owns.
    pub needs_network: bool,
}

/// The starting state of a new helper, whose status channel is descriptor 0.
pub struct Spawned {
    pub dir: PathBuf,
    /// Whether it is in the helpers' cgroup already.
    pub is_in_cgroup: bool,
    /// A network namespace that nothing has used.
    pub network: Option<File>,
}

/// Serves requests until the socket closes. Returns only in a new helper.
pub fn serve() -> Spawned {
    // Signals from the runtime's terminal are not meant for a helper that is just starting.
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"skiff-spawner");

    let cgroup = std::env::args().nth(1).and_then(|text| serde_json::from_str::<Cgroup>(&text).ok());
    let is_in_cgroup = cgroup.is_some_and(|cgroup| cgroup.enter().is_ok());
    let mut decoder = Decoder::default();
    let mut spare_network = None;
    let command_line = CommandLine::of_self();

    while let Some((request, [status, log])) = receive(&mut decoder) {
        let network = spare_network.take_if(|_| request.needs_network);
        let mut status = File::from(status);
        match sys::clone(libc::CLONE_PARENT) {
            Ok(0) => {
                let _ = status.write_all(&std::process::id().to_ne_bytes());
                let _ = nix::unistd::dup2_stdin(status);
                let _ = nix::unistd::dup2_stdout(&log).and_then(|()| nix::unistd::dup2_stderr(&log));
                if let Some(command_line) = command_line {
                    command_line.replace(&[b"skiff-pod\0", request.dir.as_os_str().as_encoded_bytes()].concat());
                }
                return Spawned { dir: request.dir, is_in_cgroup, network };
            }
            Ok(_) => {}
            Err(error) => {
                let _ = write!(status, "\0\0\0\0Estart the pod's helper process: {error}");
            }
        }

        drop((status, log, network));
        if request.needs_network {
            spare_network = create_network().ok();
        }
    }
    std::process::exit(0)
}

/// The next request; `None` once the runtime is gone.
fn receive(decoder: &mut Decoder) -> Option<(SpawnRequest, [OwnedFd; 2])> {
    loop {
        if let Some(request) = decoder.take().ok()? {
            return Some((request, std::mem::take(&mut decoder.fds).try_into().ok()?));
        }
        decoder.receive(io::stdin().as_raw_fd()).ok().filter(|count| *count > 0)?;
    }
}

fn create_network() -> io::Result<File> {
    const CURRENT_NAMESPACE: &str = "/proc/self/ns/net";
    let host = File::open(CURRENT_NAMESPACE)?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    let created = File::open(CURRENT_NAMESPACE);
    if setns(host, CloneFlags::CLONE_NEWNET).is_err() {
        // Pods on the host's network would get the wrong one.
        std::process::exit(1);
    }
    created
}

/// The memory that holds this process's arguments, which `ps` shows.
#[derive(Clone, Copy)]
struct CommandLine {
    start: usize,
    end: usize,
}

impl CommandLine {
    /// Reads `arg_start` and `arg_end`, fields 48 and 49 in proc_pid_stat(5).
    fn of_self() -> Option<CommandLine> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(45).map(str::parse);
        let start = fields.next()?.ok()?;
        let end = fields.next()?.ok()?;
        (0 < start && start < end).then_some(CommandLine { start, end })
    }

    fn replace(self, text: &[u8]) {
        let start = std::ptr::with_exposed_provenance_mut(self.start);
        let length = self.end - self.start;
        // SAFETY: the range is on this process's stack, and nothing borrows it: `std::env::args` copies.
        let memory: &mut [u8] = unsafe { std::slice::from_raw_parts_mut(start, length) };
        memory.fill(0);
        for (byte, new) in memory[..length - 1].iter_mut().zip(text) {
            *byte = *new;
        }
    }
}

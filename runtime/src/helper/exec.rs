//! Exec: a process started in a running container, tied to the connection that requested it.

use super::channel::{channel, fork_into};
use super::container::Container;
use super::init;
use super::user_namespace::UserNamespace;
use crate::spec::{ExecSpec, PodSpec};
use crate::sys;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// Maximum number of scans of a session for newly forked processes.
const KILL_ROUNDS_MAX: usize = 16;

/// One exec process.
pub struct Exec {
    pub pid: i32,
    /// The container that it runs in.
    pub container: String,
    pub connection: u64,
    pub channel: Option<OwnedFd>,
    pub master: Option<OwnedFd>,
    pub replied: bool,
}

impl Exec {
    /// Forks the program into the container's namespaces; `stdio` is none when it gets a terminal.
    pub fn start(
        spec: &ExecSpec,
        container: &Container,
        pod: &PodSpec,
        users: Option<&UserNamespace>,
        stdio: init::Stdio,
        connection: u64,
    ) -> io::Result<Exec> {
        let (parent_end, child_end) = channel()?;
        let has_own_pids = !pod.host_pid;
        let pid = fork_into(has_own_pids.then_some(container.state.pid), 0)?;
        if pid == 0 {
            // The mount namespace is entered by the container's PID in the helper's /proc, which is still mounted here.
            let request = &container.request;
            let mut program = spec.clone();
            if program.cwd.is_empty() {
                program.cwd.clone_from(&request.spec.cwd);
            }

            let enter = |()| users.map_or(Ok(()), |users| init::enter_users(users, &request.spec.security, &stdio));
            let error = match init::join(request, container.state.pid).and_then(enter) {
                Ok(()) => {
                    let Err(error) =
                        init::become_program(&request.spec, &program, &pod.hostname, None, stdio, &child_end);
                    error
                }
                Err(error) => error,
            };
            init::fail(&child_end, &error);
        }

        sys::set_nonblocking(parent_end.as_raw_fd())?;
        Ok(Exec {
            pid,
            container: spec.container.clone(),
            connection,
            channel: Some(parent_end),
            master: None,
            replied: false,
        })
    }

    /// Kills the program and every process in its session. Daemons that started a new session survive.
    pub fn kill(&self, container: Option<&Container>) {
        // SAFETY: this is our child and is not reaped yet, so the PID has not been reused.
        unsafe { libc::kill(self.pid, libc::SIGKILL) };
        let Some(container) = container else { return };
        // A process may fork between the scan and the kill; the next round finds its child.
        for _ in 0..KILL_ROUNDS_MAX {
            let pids = container.request.cgroup.pids().into_iter();
            let members: Vec<i32> = pids.filter(|pid| *pid != self.pid && session_of(*pid) == Some(self.pid)).collect();
            if members.is_empty() {
                return;
            }
            for pid in members {
                // SAFETY: kill takes no pointers; the process was in the container's group and this session a moment
                // ago.
                unsafe { libc::kill(pid, libc::SIGKILL) };
            }
        }
    }
}

/// The session of a live process (proc(5), sixth field of `stat`, counted from the end of the name, which may contain
/// anything).
fn session_of(pid: i32) -> Option<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
    let has_exited = matches!(fields.next()?, "Z" | "X");
    if has_exited {
        return None;
    }
    fields.nth(2)?.parse().ok()
}

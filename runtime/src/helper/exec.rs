//! Exec: a process started in a running container, tied to the connection that requested it.

use super::channel::{channel, fork_into};
use super::container::Container;
use super::record::HelperConfig;
use super::user_namespace::UserNamespace;
use super::{init, supervisor};
use crate::spec::ExecSpec;
use crate::sys;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// One exec process.
pub struct Exec {
    /// That of its [`supervisor`].
    pub pid: i32,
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
        config: &HelperConfig,
        users: Option<&UserNamespace>,
        stdio: init::Stdio,
        connection: u64,
    ) -> io::Result<Exec> {
        let pod = &config.spec;
        let may_nest = supervisor::may_nest_cgroups(&container.request.spec.security, users.is_some());
        let outside = if may_nest { config.helper_cgroup.open_v2_processes().map_err(io::Error::other)? } else { None };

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
            let fork =
                |()| supervisor::fork_program(&child_end, outside).map_err(|error| format!("start a process: {error}"));
            let error = match init::join(request, container.state.pid).and_then(enter).and_then(fork) {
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
        Ok(Exec { pid, connection, channel: Some(parent_end), master: None, replied: false })
    }

    /// Has the supervisor kill the program and its children.
    pub fn kill(&self) {
        // SAFETY: this is our child and is not reaped yet, so the PID has not been reused.
        unsafe { libc::kill(self.pid, supervisor::KILL_REQUEST as i32) };
    }
}

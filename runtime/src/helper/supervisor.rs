//! The supervisor of an exec: the parent of its program inside the container.
//!
//! An exec that times out or loses its client is killed together with its children. Without a supervisor, the kernel
//! would give those to the container's first process. PostgreSQL takes an unknown child that was killed for a crashed
//! backend, and restarts all sessions. Most other programs never reap it. The helper cannot adopt these processes
//! itself, because a subreaper must be in their PID namespace (PR_SET_CHILD_SUBREAPER in prctl(2)).

use super::identity;
use crate::spec::Security;
use crate::sys;
use caps::{CapSet, Capability};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getpid, getppid, getsid, setsid};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;

/// The helper's request to kill the program. The helper blocks this signal, so it is also blocked from the fork on.
pub const KILL_REQUEST: Signal = Signal::SIGTERM;
/// Maximum number of scans of a session for newly forked processes.
const KILL_ROUNDS_MAX: usize = 16;

/// Whether a container may create cgroups below its own, as container runtimes do. Its supervisors then leave its
/// cgroup, because v2 enables controllers for the children of a cgroup only while it has no process.
///
/// In other containers they must stay. A process that traced one would escape the limits and the device filter, which
/// these capabilities already allow.
pub fn may_nest_cgroups(security: &Security, has_user_namespace: bool) -> bool {
    !has_user_namespace && identity::capabilities(security).is_ok_and(|set| set.contains(&Capability::CAP_SYS_ADMIN))
}

/// Forks, and returns in the child, which leads a new session. The parent stays as its supervisor, and exits with its
/// exit code. If `outside` is the process list of a cgroup, the supervisor is in that cgroup before the child returns.
pub fn fork_program(channel: &OwnedFd, outside: Option<fs::File>) -> io::Result<()> {
    SigSet::all().thread_block()?;
    let signals = SigSet::from_iter([Signal::SIGCHLD, KILL_REQUEST]);
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    prctl::set_child_subreaper(true)?;

    let supervisor = getpid();
    let program = sys::clone(0)?;
    if program == 0 {
        if let Some(mut processes) = outside {
            // Kernels without the fix of CVE-2021-4197 may refuse a move out of the caller's cgroup namespace. Only a
            // program that enables controllers would notice, so the others still run.
            let _ = processes.write_all(supervisor.to_string().as_bytes());
        }

        setsid()?;
        return Ok(());
    }

    // After a failure, the program gets its parent death signal.
    let code = match confine(&signals) {
        Ok(()) => supervise(Pid::from_raw(program), &signals),
        Err(error) => super::init::fail(channel, &format!("confine its supervisor: {error}")),
    };
    // SAFETY: exits immediately; destructors and buffers belong to the helper.
    unsafe { libc::_exit(code) }
}

/// The container sees this process in `/proc`, so it keeps only the right to send signals.
fn confine(signals: &SignalFd) -> io::Result<()> {
    let needed = [Capability::CAP_KILL].into();
    for set in [CapSet::Effective, CapSet::Permitted] {
        caps::set(None, set, &needed).map_err(|error| io::Error::other(error.to_string()))?;
    }
    prctl::set_no_new_privs()?;
    prctl::set_dumpable(false)?;
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    prctl::set_name(c"skiff-exec")?;

    // SAFETY: this process never returns to the helper's code.
    unsafe { sys::close_all_but(0, signals.as_raw_fd()) }
}

/// Returns the program's exit code. Processes that it leaves behind go to the container's first process, as in other
/// runtimes.
fn supervise(program: Pid, signals: &SignalFd) -> i32 {
    loop {
        let is_abandoned = match signals.read_signal() {
            // Programs in the container may signal every process. A sender outside the PID namespace has the PID 0, as
            // has a parent there.
            Ok(Some(signal)) => signal.ssi_signo == KILL_REQUEST as u32 && signal.ssi_pid as i32 == getppid().as_raw(),
            Ok(None) | Err(Errno::EINTR) => false,
            Err(_) => true,
        };
        if is_abandoned {
            kill_session(program);
            reap_until_none_is_left();
            return 128 + libc::SIGKILL;
        }

        let exits: Vec<_> = std::iter::from_fn(sys::reap_child).collect();
        if let Some((_, status)) = exits.iter().find(|(pid, _)| *pid == program.as_raw()) {
            return status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        }
    }
}

/// Kills the program and every process in its session. Daemons that started a new session survive. The program is not
/// reaped yet, so no other process has its PID as a session ID.
fn kill_session(program: Pid) {
    // A process may have exited already, so failures are expected. The group goes first and at once, so that a script
    // does not continue after the death of its command.
    let _ = killpg(program, Signal::SIGKILL);
    let _ = kill(program, Signal::SIGKILL);

    // A process may fork between the scan and the kill; the next round finds its child.
    let mut killed = BTreeSet::new();
    for _ in 0..KILL_ROUNDS_MAX {
        let is_new_member = |pid: &Pid| !killed.contains(pid) && getsid(Some(*pid)) == Ok(program);
        let members: Vec<_> = visible_processes().filter(is_new_member).collect();
        if members.is_empty() {
            return;
        }

        for pid in members {
            let _ = kill(pid, Signal::SIGKILL);
            killed.insert(pid);
        }
    }
}

fn visible_processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.filter(|number| *number > 0).map(Pid::from_raw)
}

fn reap_until_none_is_left() {
    // SAFETY: a null status is allowed.
    while unsafe { libc::wait(std::ptr::null_mut()) } > 0 || Errno::last() == Errno::EINTR {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_container_that_administers_the_host_may_nest_cgroups() {
        let privileged = Security { privileged: true, ..Security::default() };
        let adding = |name: &str| Security { add_capabilities: vec![name.into()], ..Security::default() };

        for (security, has_user_namespace, expected) in [
            (Security::default(), false, false),
            (adding("SYS_PTRACE"), false, false),
            (Security { drop_capabilities: vec!["SYS_ADMIN".into()], ..adding("ALL") }, false, false),
            (adding("SYS_ADMIN"), true, false),
            (privileged.clone(), true, false),
            (adding("SYS_ADMIN"), false, true),
            (adding("ALL"), false, true),
            (privileged, false, true),
        ] {
            assert_eq!(may_nest_cgroups(&security, has_user_namespace), expected, "{security:?} {has_user_namespace}");
        }
    }
}

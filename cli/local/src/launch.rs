//! Launches a local cluster's supervisor process by re-executing this program as PID 1 of new PID and mount namespaces.

use anyhow::{Context, Result};
use nix::fcntl::OFlag;
use nix::unistd::{Pid, pipe2};
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The supervisor's descriptor that reaches EOF when the parent exits.
pub const LIFELINE_FD: RawFd = 3;
/// The descriptor on which the supervisor reports readiness or a startup error.
pub const READY_FD: RawFd = 4;

/// A newly started supervisor.
pub struct Launched {
    /// In the root PID namespace.
    pub pid: Pid,
    /// Closing it stops a supervisor that is tied to this process.
    pub lifeline: OwnedFd,
    pub ready: OwnedFd,
}

/// Starts the supervisor; `argv` are the arguments after the program's name. Its output goes to `log`.
pub fn launch(argv: &[String], log: &Path, binary_cache: &Path) -> Result<Launched> {
    let c_string = |arg: &str| CString::new(arg).with_context(|| format!("the argument {arg:?} contains a NUL byte"));
    let program = c_string("/proc/self/exe")?;
    let mut args = vec![c_string("skiff")?];
    for arg in argv {
        args.push(c_string(arg)?);
    }

    let mut variables: BTreeMap<_, _> = std::env::vars_os().collect();
    variables.entry(skiff_runtime::BINARY_CACHE.into()).or_insert_with(|| binary_cache.into());
    let environment: Vec<CString> = variables
        .iter()
        .filter_map(|(key, value)| CString::new([key.as_bytes(), b"=", value.as_bytes()].concat()).ok())
        .collect();

    let mut argv: Vec<*const libc::c_char> = args.iter().map(|arg| arg.as_ptr()).collect();
    argv.push(std::ptr::null());
    let mut envp: Vec<*const libc::c_char> = environment.iter().map(|entry| entry.as_ptr()).collect();
    envp.push(std::ptr::null());

    let dev_null = File::open("/dev/null").context("open /dev/null")?;
    let log = File::options()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("open the log {}", log.display()))?;
    let (lifeline_end, lifeline) = pipe2(OFlag::O_CLOEXEC).context("create a pipe")?;
    let (ready, ready_end) = pipe2(OFlag::O_CLOEXEC).context("create a pipe")?;

    // Duplicate to high numbers first, so that one `dup2` never overwrites another's source.
    let redirects = [
        (dup_high(&dev_null)?, 0),
        (dup_high(&log)?, 1),
        (dup_high(&log)?, 2),
        (dup_high(&lifeline_end)?, LIFELINE_FD),
        (dup_high(&ready_end)?, READY_FD),
    ];

    let flags = (libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::SIGCHLD) as libc::c_ulong;
    // SAFETY: as fork(2): the child shares no memory that is written, and until execve it makes only system calls, on
    // values prepared above.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) };
    if pid == 0 {
        // SAFETY: dup2, setsid, sigprocmask, execve and _exit are async-signal-safe; the pointers live in this frame.
        unsafe {
            for (from, to) in &redirects {
                if libc::dup2(from.as_raw_fd(), *to) < 0 {
                    libc::_exit(126);
                }
            }
            libc::setsid();
            let mut empty_set: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut empty_set);
            libc::sigprocmask(libc::SIG_SETMASK, &empty_set, std::ptr::null_mut());
            libc::execve(program.as_ptr(), argv.as_ptr(), envp.as_ptr());
            libc::_exit(127);
        }
    }
    if pid < 0 {
        return Err(std::io::Error::last_os_error())
            .context("create PID and mount namespaces for the local cluster (this needs root)");
    }
    Ok(Launched { pid: Pid::from_raw(pid as i32), lifeline, ready })
}

fn dup_high(fd: &impl AsRawFd) -> Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: F_DUPFD_CLOEXEC returns a new descriptor, which only the OwnedFd owns.
    unsafe {
        let copy = libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, 100);
        if copy < 0 {
            return Err(std::io::Error::last_os_error()).context("duplicate a file descriptor");
        }
        Ok(OwnedFd::from_raw_fd(copy))
    }
}

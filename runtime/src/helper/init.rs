//! Container process setup between `clone` and `exec`.
//!
//! It runs in the helper's single-threaded child and reports to the parent over a packet socket: `T` with a terminal's
//! master, `H` with a socket for the result of the host's hooks, or `E` with an error. The socket closes on exec.
//!
//! The order matters: cgroups before the root changes, mounts before privileges are dropped, the seccomp filter before
//! the user changes (unless no_new_privs lets it come last), and the parent death signal afterwards, since a user
//! change clears it. A custom seccomp profile is installed right before `exec`, because it was written for the program
//! and need not allow any of this setup.

use super::identity;
use super::sandbox::Sandbox;
use super::user_namespace::{self, UserNamespace};
use super::{devices, mounts, seccomp};
use crate::hooks::Hooks;
use crate::profile::SeccompProfile;
use crate::spec::{ContainerSpec, DEFAULT_PATH, ExecSpec, HookStage, PodSpec, Rlimit, Security, merge_env};
use crate::sys;
use crate::wire::{self, StartRequest};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, SigmaskHow, Signal, sigaction, sigprocmask};
use nix::sys::stat::Mode;
use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

/// The initial umask of programs, as in other runtimes (OCI runtime specification, `user.umask`).
const UMASK: libc::mode_t = 0o022;

/// The child's ends of its three pipes; `None` with a terminal.
pub type Stdio = Option<[OwnedFd; 3]>;

/// Becomes the first process of a container.
pub fn container(
    request: &StartRequest,
    pod: &PodSpec,
    pod_dir: &Path,
    sandbox: &Sandbox,
    stdio: Stdio,
    channel: &OwnedFd,
) -> Result<Infallible, String> {
    let spec = &request.spec;
    nix::sys::stat::umask(Mode::from_bits_truncate(UMASK));
    nix::unistd::setsid().map_err(|error| format!("start a session: {error}"))?;

    let host_request = if sandbox.users.is_some() { &without_host_access(request)? } else { request };
    let allows_any_device =
        host_request.spec.security.privileged || host_request.spec.mounts.iter().any(|mount| mount.devices);
    let is_filtered = !allows_any_device
        && devices::confine(&request.cgroup, &spec.devices).map_err(|error| format!("limit its devices: {error}"))?;
    request.cgroup.enter().map_err(|error| error.to_string())?;
    unshare(CloneFlags::CLONE_NEWCGROUP).map_err(|error| format!("create a cgroup namespace: {error}"))?;
    set_process_limits(spec)?;

    let root = mounts::mount_root(host_request, pod, pod_dir, sandbox, is_filtered && sandbox.users.is_none())?;
    let hooks = (!spec.hooks.is_empty()).then(|| Hooks::new(&pod.id, spec, Path::new(&request.dir)));
    if let Some(hooks) = &hooks {
        wait_for_host_hooks(channel).map_err(|error| format!("wait for the hooks on the host: {error}"))??;
        hooks.run(HookStage::CreateContainer, Some(std::process::id() as i32))?;
    }
    // Not earlier, because the profile would confine the host's hook programs too.
    set_apparmor_profile(&spec.security)?;
    root.enter(spec.security.read_only_root)?;

    if let Some(users) = &sandbox.users {
        enter_users(users, &spec.security, &stdio)?;
        // Creates a copy owned by the pod's user namespace: it may add mounts, and the kernel locks the existing ones
        // (mount_namespaces(7)).
        unshare(CloneFlags::CLONE_NEWNS).map_err(|error| format!("lock the mounts: {error}"))?;
    }
    let program = ExecSpec { args: spec.args.clone(), cwd: spec.cwd.clone(), tty: spec.tty, ..ExecSpec::default() };
    become_program(spec, &program, &pod.hostname, hooks, stdio, channel)
}

/// Sets the OOM score and the resource limits, which would otherwise be the helper's.
fn set_process_limits(spec: &ContainerSpec) -> Result<(), String> {
    // Lowering it below the host's value needs a capability that a nested host may lack. Failure only affects the OOM
    // kill order.
    let _ = fs::write("/proc/self/oom_score_adj", spec.oom_score_adj.to_string());
    spec.rlimits.iter().try_for_each(set_rlimit)
}

/// Has the runtime's owner run its hooks, and returns their result.
fn wait_for_host_hooks(channel: &OwnedFd) -> io::Result<Result<(), String>> {
    let (parent_end, child_end) = super::channel::channel()?;
    wire::send(channel.as_raw_fd(), b"H", &[child_end.as_raw_fd()])?;
    drop(child_end);

    let mut packet = vec![0; 32 << 10];
    match fs::File::from(parent_end).read(&mut packet)? {
        0 => Err(io::Error::other("the start was interrupted")),
        length => Ok(serde_json::from_slice(&packet[..length])?),
    }
}

/// Adjusts the request for a container in a user namespace. It is privileged only within the pod, so it gets no access
/// to host devices or cgroups.
fn without_host_access(request: &StartRequest) -> Result<StartRequest, String> {
    let mut request = request.clone();
    let security = &mut request.spec.security;
    security.unmasked_proc |= std::mem::take(&mut security.privileged);

    for mount in &mut request.spec.mounts {
        if mount.bidirectional {
            return Err(format!(
                "mounts below {} cannot propagate out of a container with a user namespace",
                mount.target
            ));
        }
        mount.devices = false;
    }

    Ok(request)
}

/// Enters the pod's user namespace, first transferring ownership of the pipes.
pub fn enter_users(users: &UserNamespace, security: &Security, stdio: &Stdio) -> Result<(), String> {
    for end in stdio.iter().flatten() {
        chown_pipe(end.as_raw_fd(), users.root, users.root);
    }

    users.enter().map_err(|error| format!("enter the pod's user namespace: {error}"))?;
    let user = identity::resolve_here(security)?;
    match [user.uid, user.gid].into_iter().chain(user.groups).find(|id| *id >= user_namespace::IDS) {
        Some(id) => Err(format!(
            "user or group {id} is outside the pod's user namespace; use an id below {}",
            user_namespace::IDS
        )),
        None => Ok(()),
    }
}

/// The second stage, shared with exec: terminal, working directory, environment, privileges, `exec`.
pub fn become_program(
    spec: &ContainerSpec,
    program: &ExecSpec,
    hostname: &str,
    hooks: Option<Hooks>,
    stdio: Stdio,
    channel: &OwnedFd,
) -> Result<Infallible, String> {
    nix::sys::stat::umask(Mode::from_bits_truncate(UMASK));
    let security = &spec.security;
    let user = identity::resolve_here(security)?;
    match stdio {
        Some(ends) => {
            for (end, target) in ends.iter().zip(0..) {
                chown_pipe(end.as_raw_fd(), user.uid, user.gid);
                dup_onto(end.as_raw_fd(), target)?;
            }
        }
        None => set_up_terminal(&user, program.window, channel)?,
    }

    let is_first_process = program.container.is_empty();
    if program.tty && is_first_process {
        mount_console(spec).map_err(|error| format!("mount the terminal on /dev/console: {error}"))?;
    }

    let cwd = if program.cwd.is_empty() { "/" } else { program.cwd.as_str() };
    enter_working_dir(cwd).map_err(|error| format!("change to the working directory {cwd}: {error}"))?;
    let env = environment(spec, program, &user, hostname);
    restore_signals()?;
    let profile = drop_privileges(security, &user)?;
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).map_err(|error| format!("set the death signal: {error}"))?;
    // Close-on-exec is too late: the program or its interpreter could be named as /proc/self/fd/N.
    // SAFETY: only hooks, `execve` or `fail` follow, and they use no older descriptor than the channel.
    unsafe { sys::close_all_but(3, channel.as_raw_fd()) }.map_err(|error| format!("close descriptors: {error}"))?;

    if let Some(hooks) = hooks {
        // These programs come from the image, and a user change has reset the flag.
        nix::sys::prctl::set_dumpable(false).map_err(|error| format!("hide the process from its hooks: {error}"))?;
        hooks.confined(&env, profile).run(HookStage::StartContainer, Some(std::process::id() as i32))?;
    }
    if spec.is_idle && is_first_process {
        return idle(channel).map_err(|error| format!("wait for a signal: {error}"));
    }
    execute(&program.args, &env, profile)
}

/// Takes the place of `exec`, which would also close the channel.
fn idle(channel: &OwnedFd) -> nix::Result<Infallible> {
    // The process still has the helper's memory, and a user change has reset the flag.
    nix::sys::prctl::set_dumpable(false)?;
    let signals = SigSet::from(Signal::SIGTERM);
    signals.thread_block()?;

    // SAFETY: the process exits without using or dropping the channel, and without the parent's exit handlers.
    unsafe {
        libc::close(channel.as_raw_fd());
        libc::_exit(signals.wait().is_err().into())
    }
}

/// This process still has the host's privileges, so the path must not follow the links in `/proc` to other processes'
/// files.
fn enter_working_dir(path: &str) -> io::Result<()> {
    let root = fs::File::open("/")?;
    let dir = sys::create_in_root(root.as_raw_fd(), Path::new(path), sys::EntryKind::Dir)?;
    Ok(nix::unistd::fchdir(&dir)?)
}

/// Drops privileges. Returns the custom seccomp profile that remains to be installed.
fn drop_privileges<'a>(security: &'a Security, user: &identity::User) -> Result<Option<&'a SeccompProfile>, String> {
    let mut set = identity::capabilities(security)?;
    let is_filtered = !security.privileged && !security.seccomp_unconfined;
    let profile = security.seccomp_profile.as_ref().filter(|_| is_filtered);
    let is_filtered = is_filtered && profile.is_none();

    identity::limit_bounding_set(&set)?;
    if profile.is_some() && !security.no_new_privileges {
        // Installing the profile needs this capability. It is neither in the bounding set nor inheritable, so `exec`
        // drops it (capabilities(7)).
        set.insert(caps::Capability::CAP_SYS_ADMIN);
    }
    if is_filtered && !security.no_new_privileges {
        seccomp::apply(&set)?;
    }

    identity::become_user(user, &set)?;
    if security.no_new_privileges {
        nix::sys::prctl::set_no_new_privs().map_err(|error| format!("set no_new_privs: {error}"))?;
        if is_filtered {
            seccomp::apply(&set)?;
        }
    }
    Ok(profile)
}

fn environment(
    spec: &ContainerSpec,
    program: &ExecSpec,
    user: &identity::User,
    hostname: &str,
) -> Vec<(String, String)> {
    let mut defaults = vec![("PATH", DEFAULT_PATH), ("HOME", user.home.as_str())];
    if !hostname.is_empty() {
        defaults.push(("HOSTNAME", hostname));
    }
    if program.tty {
        defaults.push(("TERM", "xterm"));
    }
    let defaults = defaults.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    merge_env(defaults.chain(spec.env.iter().cloned()).chain(program.env.iter().cloned()))
}

/// Changes a pipe's owner, so that a non-root program can open `/dev/stdout`, as images that log there do.
fn chown_pipe(fd: RawFd, uid: u32, gid: u32) {
    // SAFETY: plain fchown on a descriptor that the caller holds; it fails harmlessly for files that we do not own.
    unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        let is_pipe =
            libc::fstat(fd, &mut stat) == 0 && matches!(stat.st_mode & libc::S_IFMT, libc::S_IFIFO | libc::S_IFSOCK);
        if is_pipe && uid != 0 {
            libc::fchown(fd, uid, gid);
        }
    }
}

fn dup_onto(fd: RawFd, target: RawFd) -> Result<(), String> {
    // SAFETY: dup2 onto the standard descriptors of a process that is about to exec.
    sys::check(unsafe { libc::dup2(fd, target) } as libc::c_long)
        .map(drop)
        .map_err(|error| format!("set descriptor {target}: {error}"))
}

/// A volume may have replaced `/dev`, so the master is verified and the slave is opened from it, not by path.
fn open_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    use nix::fcntl::OFlag;
    let root = fs::File::open("/")?;
    let open = |flags| {
        let fd = sys::open_in_root(root.as_raw_fd(), Path::new("/dev/ptmx"), flags)?;
        if !sys::is_char_device(&fd, 5, 2)? {
            return Err(io::Error::other("/dev/ptmx is not the terminal multiplexer"));
        }
        Ok(fd)
    };

    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    // Opening another device can have effects by itself.
    let master = open(OFlag::O_PATH).and_then(|_| open(flags))?;

    let unlock: libc::c_int = 0;
    // SAFETY: the int outlives the call.
    sys::check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &unlock) }.into())?;
    // SAFETY: the argument is plain flags.
    let slave = sys::check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags.bits()) }.into())?;
    // SAFETY: the descriptor is new and ours.
    Ok((master, unsafe { OwnedFd::from_raw_fd(slave as RawFd) }))
}

/// Opens a terminal in the container's devpts, sends its master to the parent and makes it the controlling terminal.
fn set_up_terminal(user: &identity::User, window: Option<(u16, u16)>, channel: &OwnedFd) -> Result<(), String> {
    let (master, slave) = open_terminal().map_err(|error| format!("open a terminal: {error}"))?;
    if let Some((columns, rows)) = window {
        let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the size outlives the call and has the type that TIOCSWINSZ takes.
        sys::check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &size) } as libc::c_long)
            .map_err(|error| format!("set the size of a terminal: {error}"))?;
    }

    // SAFETY: as above, on the slave; the process leads a session without a terminal.
    sys::check(unsafe { libc::ioctl(slave.as_raw_fd(), libc::TIOCSCTTY, 0) } as libc::c_long)
        .map_err(|error| format!("set the controlling terminal: {error}"))?;
    // SAFETY: plain fchown; failing leaves root as the owner.
    unsafe { libc::fchown(slave.as_raw_fd(), user.uid, 5) };

    (0..3).try_for_each(|target| dup_onto(slave.as_raw_fd(), target))?;
    wire::send(channel.as_raw_fd(), b"T", &[master.as_raw_fd()])
        .map(drop)
        .map_err(|error| format!("send the terminal to the helper: {error}"))
}

/// Binds the terminal on stdin to `/dev/console`, where init systems write (OCI runtime specification, "Default
/// Devices"), unless a volume provides that path.
fn mount_console(spec: &ContainerSpec) -> io::Result<()> {
    let path = Path::new("dev/console");
    if spec.mounts.iter().any(|mount| path.starts_with(sys::clean(Path::new(&mount.target)))) {
        return Ok(());
    }

    let target = sys::create_in_root(fs::File::open("/")?.as_raw_fd(), path, sys::EntryKind::File)?;
    sys::attach_tree(&sys::clone_mount(&libc::STDIN_FILENO)?, &target)
}

/// Sets the AppArmor profile that applies from `exec` on. Must run while `/proc` is still the host's, because a
/// container may replace it.
fn set_apparmor_profile(security: &Security) -> Result<(), String> {
    let Some(name) = &security.apparmor_profile else { return Ok(()) };
    match fs::write("/proc/thread-self/attr/apparmor/exec", format!("exec {name}")) {
        // It confines nothing, so a program can also run after it was unloaded.
        Err(_) if name == crate::apparmor::PERMISSIVE => Ok(()),
        result => result.map_err(|error| format!("apply the AppArmor profile {name:?}: {error}")),
    }
}

fn set_rlimit(limit: &Rlimit) -> Result<(), String> {
    use nix::sys::resource::{Resource, setrlimit};
    let resource = match limit.name.as_str() {
        "nofile" => Resource::RLIMIT_NOFILE,
        "nproc" => Resource::RLIMIT_NPROC,
        "core" => Resource::RLIMIT_CORE,
        "memlock" => Resource::RLIMIT_MEMLOCK,
        "stack" => Resource::RLIMIT_STACK,
        "fsize" => Resource::RLIMIT_FSIZE,
        "cpu" => Resource::RLIMIT_CPU,
        "data" => Resource::RLIMIT_DATA,
        "rss" => Resource::RLIMIT_RSS,
        "as" => Resource::RLIMIT_AS,
        "locks" => Resource::RLIMIT_LOCKS,
        "sigpending" => Resource::RLIMIT_SIGPENDING,
        "msgqueue" => Resource::RLIMIT_MSGQUEUE,
        "nice" => Resource::RLIMIT_NICE,
        "rtprio" => Resource::RLIMIT_RTPRIO,
        "rttime" => Resource::RLIMIT_RTTIME,
        other => {
            return Err(format!("unknown limit {other:?}; expected one of setrlimit(2), such as nofile or memlock"));
        }
    };
    setrlimit(resource, limit.soft, limit.hard).map_err(|error| format!("set the limit {}: {error}", limit.name))
}

/// The helper blocks and ignores signals that a program expects at their defaults, as may the shell that started Skiff.
fn restore_signals() -> Result<(), String> {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    for signal in Signal::iterator().filter(|signal| !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP)) {
        // SAFETY: the default action runs no handler code.
        unsafe { sigaction(signal, &default) }.map_err(|error| format!("restore signals: {error}"))?;
    }
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)
        .map_err(|error| format!("restore signals: {error}"))
}

fn execute(args: &[String], env: &[(String, String)], profile: Option<&SeccompProfile>) -> Result<Infallible, String> {
    let Some(program) = args.first().filter(|program| !program.is_empty()) else {
        return Err("no command specified: set one, or use an image with an entrypoint".into());
    };

    let c_string = |text: &str| sys::cstring(text).map_err(|error| format!("{text:?}: {error}"));
    let argv: Vec<CString> = args.iter().map(|arg| c_string(arg)).collect::<Result<_, _>>()?;
    let envp: Vec<CString> =
        env.iter().map(|(name, value)| c_string(&format!("{name}={value}"))).collect::<Result<_, _>>()?;

    let path = env.iter().find(|(name, _)| name == "PATH").map_or("", |(_, path)| path.as_str());
    let is_path = program.contains('/');
    let candidate_in = |dir: &str| c_string(&format!("{}/{program}", if dir.is_empty() { "." } else { dir }));
    let candidates =
        if is_path { vec![c_string(program)?] } else { path.split(':').map(candidate_in).collect::<Result<_, _>>()? };

    let pointers = |strings: &[CString]| {
        strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect::<Vec<_>>()
    };
    let arguments = pointers(&argv);
    let variables = pointers(&envp);
    // The seccomp profile may deny this call.
    let existing_file = candidates.iter().find(|candidate| {
        nix::sys::stat::stat(candidate.as_c_str()).is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFREG)
    });

    // Nothing is allocated from here on, except on failure.
    if let Some(profile) = profile {
        profile.install().map_err(|error| format!("install the seccomp profile: {error}"))?;
    }
    let mut exec_error = nix::Error::ENOENT;
    for candidate in &candidates {
        // SAFETY: both lists end with null, and they and their strings outlive the call.
        unsafe { libc::execve(candidate.as_ptr(), arguments.as_ptr(), variables.as_ptr()) };
        match nix::Error::last() {
            nix::Error::ENOENT | nix::Error::ENOTDIR if !is_path => {}
            error => exec_error = error,
        }
    }

    match (exec_error, existing_file) {
        (nix::Error::ENOENT, Some(file)) => Err(format!(
            "exec: {program:?}: no such file or directory: {file:?} exists, but its loader or interpreter is missing \
             from the image"
        )),
        (nix::Error::ENOENT, None) if !is_path => Err(format!("exec: {program:?}: executable file not found in $PATH")),
        (error, _) => Err(format!("exec: {program:?}: {}", describe_exec_error(error))),
    }
}

fn describe_exec_error(error: nix::Error) -> String {
    match error {
        nix::Error::ENOENT => "no such file or directory (or its loader is missing from the image)".into(),
        nix::Error::EACCES => "permission denied".into(),
        nix::Error::ENOEXEC => {
            "exec format error: the program was built for another architecture, or lacks a #! line".into()
        }
        error => error.desc().to_lowercase(),
    }
}

/// Joins an existing container's cgroups, then its namespaces.
pub fn join(request: &StartRequest, container_pid: i32) -> Result<(), String> {
    nix::unistd::setsid().map_err(|error| format!("start a session: {error}"))?;
    let open = |name: &str| {
        fs::File::open(format!("/proc/{container_pid}/ns/{name}")).map_err(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::ESRCH) => "the container has exited; its log may show why".to_owned(),
            _ => format!("open its {name} namespace: {error}"),
        })
    };

    set_apparmor_profile(&request.spec.security)?;
    let mnt = open("mnt")?;
    let cgroup = open("cgroup")?;
    request.cgroup.enter_beside(container_pid).map_err(|error| error.to_string())?;
    set_process_limits(&request.spec)?;
    for (name, namespace) in [("cgroup", &cgroup), ("mnt", &mnt)] {
        nix::sched::setns(namespace.as_fd(), CloneFlags::empty())
            .map_err(|error| format!("enter its {name} namespace: {error}"))?;
    }
    Ok(())
}

/// Reports a failure to the parent and exits without running the parent's exit handlers.
pub fn fail(channel: &OwnedFd, error: &str) -> ! {
    let text = &error.as_bytes()[..error.len().min(4000)];
    let _: io::Result<usize> = wire::send(channel.as_raw_fd(), &[b"E", text].concat(), &[]);
    // SAFETY: exits immediately; destructors and buffers belong to the parent.
    unsafe { libc::_exit(128) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_missing_loader_is_not_reported_as_a_missing_program() {
        let dir = skiff_test_support::temp_dir("loader");
        let tool = dir.path().join("tool");
        // Another thread's child could inherit a descriptor of this process, and the file would then be busy.
        let script = "echo '#!/no/such/loader' >\"$0\"";
        assert!(std::process::Command::new("sh").args(["-c", script]).arg(&tool).status().unwrap().success());
        fs::set_permissions(&tool, fs::Permissions::from_mode(0o755)).unwrap();
        let env = [("PATH".to_owned(), format!("/no/such/dir:{}", dir.path().display()))];

        for (program, cause) in [
            ("tool", "its loader or interpreter is missing"),
            (tool.to_str().unwrap(), "its loader or interpreter is missing"),
            ("other", "not found in $PATH"),
        ] {
            let Err(message) = execute(&[program.into()], &env, None);
            assert!(message.contains(cause), "{message}");
        }
    }
}

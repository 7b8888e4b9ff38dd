//! The per-pod helper (shim) process: parent and subreaper of the pod's containers.
//!
//! Named `skiff-pod`, it is forked from a read-only copy of this binary, so all helpers share their text pages and
//! upgrading the file on disk affects none. It is single-threaded, so a child may do anything between `clone` and
//! `exec`. It outlives its parent: it has a separate session and cgroup, and depends on no pipe.

mod attached;
mod base_layer;
mod channel;
mod container;
mod devices;
mod exec;
mod host_devices;
mod identity;
mod init;
mod lease;
mod logs;
mod mounts;
mod record;
mod sandbox;
mod seccomp;
mod server;
mod spawner;
mod sub_path;
mod supervisor;
mod user_namespace;
mod watchdog;

use crate::error::{Context, Result, on};
use crate::spec::PodSpec;
use crate::{sys, sysctl};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
pub use record::{HelperConfig, HelperRecord, RECORD_FILE};
use record::{SHM_DIR, state_dir};
pub use seccomp::restricted_calls;
use spawner::Spawned;
pub use spawner::{SPAWNER, SpawnRequest};
use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

/// The pod's specification and cgroups, written before the helper starts.
pub const CONFIG_FILE: &str = "pod.json";

/// Soft and hard `RLIMIT_NOFILE` of containers: the kernel's default for `fs.nr_open`.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// Default sysctls of a pod's network namespace: as in other runtimes, any user may bind any port and send ICMP echo
/// requests, since the namespace is private. The pod's sysctls are applied afterwards.
fn default_network_sysctls(spec: &PodSpec) -> [(&'static str, &'static str); 2] {
    let groups = if spec.user_ranges.is_some() { "0 65535" } else { "0 2147483647" };
    [("ip_unprivileged_port_start", "0"), ("ping_group_range", groups)]
}

/// Runs as the spawner of pod helpers if the program was started as that; otherwise returns immediately. Call it first
/// in `main`, before any thread exists.
pub fn maybe_run_helper() {
    if std::env::args_os().next().is_some_and(|name| name == SPAWNER) {
        helper_main(spawner::serve());
    }
}

/// Entry point of the helper. Readiness or a startup error is reported on descriptor 0.
fn helper_main(spawned: Spawned) -> ! {
    // SAFETY: descriptor 0 was given to this process for this purpose, and nothing has taken it.
    let ready = unsafe { OwnedFd::from_raw_fd(0) };
    let code = match prepare(spawned) {
        Ok(server) => {
            report_startup(ready, "");
            server.run()
        }
        Err(error) => {
            eprintln!("{error}");
            report_startup(ready, &error.to_string());
            1
        }
    };
    std::process::exit(code)
}

/// Writes `R`, or `E` and the error, to the channel, then replaces it with /dev/null.
fn report_startup(ready: OwnedFd, error: &str) {
    let mut channel = fs::File::from(ready);
    let message = if error.is_empty() { "R".to_owned() } else { format!("E{error}") };
    let _ = channel.write_all(message.as_bytes());
    if let Ok(null) = fs::OpenOptions::new().read(true).write(true).open("/dev/null") {
        // SAFETY: dup2 onto the descriptor that `channel` owns; it closes the socket in the same step.
        unsafe { libc::dup2(null.as_raw_fd(), channel.as_raw_fd()) };
    }
    std::mem::forget(channel);
}

fn prepare(Spawned { dir, is_in_cgroup, network }: Spawned) -> Result<server::Server> {
    let file = dir.join(CONFIG_FILE);
    let text = fs::read(&file).context(on("read", &file))?;
    let config: HelperConfig = serde_json::from_slice(&text).map_err(io::Error::from).context(on("read", &file))?;
    let spec = &config.spec;

    // Children forked here enter containers before they exec. Until then, container processes must not inspect them by
    // ptrace or /proc/PID/fd (PR_SET_DUMPABLE in prctl(2); exec resets the flag).
    nix::sys::prctl::set_dumpable(false).context(|| "hide the helper from its containers".into())?;
    // Files that the helper writes (logs) are readable only by root and its group. Containers get the usual umask.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o027));
    nix::unistd::setsid().context(|| "start a session for the helper".into())?;
    nix::sys::prctl::set_name(c"skiff-pod").context(|| "name the helper".into())?;
    nix::sys::prctl::set_child_subreaper(true).context(|| "become a subreaper".into())?;

    // Losing the helper loses the pod, so the OOM killer should pick other processes first, if the host permits.
    let _ = fs::write("/proc/self/oom_score_adj", "-998");
    if !is_in_cgroup {
        config.helper_cgroup.enter()?;
    }
    create_session_keyring().context(|| "create the pod's session keyring".into())?;
    set_open_files_limit().context(|| "set the limit of open files".into())?;

    let host_mounts = fs::File::open("/proc/self/ns/mnt").context(|| "open the host's mount namespace".into())?.into();
    unshare(CloneFlags::CLONE_NEWNS).context(|| format!("create the namespaces of pod {} (requires root)", spec.id))?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .context(|| "detach the helper's mounts".into())?;
    let users = match &spec.user_ranges {
        Some(ranges) => Some(create_user_namespace(spec, ranges)?),
        None => create_namespaces(spec, network).map(|()| None)?,
    };

    if !spec.host_ipc {
        let bytes = if spec.shm_bytes == 0 { 64 << 20 } else { spec.shm_bytes };
        let shm = state_dir(&dir).join(SHM_DIR);
        mount_tmpfs(&shm, bytes, 0o1777, 0, "")?;
        users.iter().try_for_each(|users| users.chown_to_root(&shm)).context(on("change the owner of", &shm))?;
    }
    for volume in &spec.tmpfs {
        mount_tmpfs(&volume.path, volume.size_bytes, volume.mode, volume.page_bytes, ",noswap")?;
    }
    spec.shared.iter().try_for_each(|dir| make_shared_mount(dir))?;

    let pod_mounts = fs::File::open("/proc/self/ns/mnt").context(|| "open the pod's mount namespace".into())?.into();
    server::Server::new(&dir, config, sandbox::Sandbox { host_mounts, pod_mounts, users })
}

/// Gives the helper, and through it every container and exec, the same limit however the agent was started.
fn set_open_files_limit() -> nix::Result<()> {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    setrlimit(RLIMIT_NOFILE, OPEN_FILES_MAX, OPEN_FILES_MAX).or_else(|_| {
        // Raising the hard limit needs CAP_SYS_RESOURCE, which a nested host may lack.
        let (_, hard) = getrlimit(RLIMIT_NOFILE)?;
        setrlimit(RLIMIT_NOFILE, hard, hard)
    })
}

/// Leaves the agent's session keyring, through which all pods would share their keys (session-keyring(7)).
fn create_session_keyring() -> io::Result<()> {
    // SAFETY: a null name requests an anonymous keyring.
    let joined = unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, std::ptr::null::<u8>()) };
    match sys::check(joined) {
        // A nested host may deny keyrings, or have a small quota.
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EACCES | libc::EDQUOT)) =>
        {
            Ok(())
        }
        joined => joined.map(drop),
    }
}

fn create_user_namespace(spec: &PodSpec, ranges: &Path) -> Result<user_namespace::UserNamespace> {
    if spec.host_network || spec.host_ipc || spec.host_pid {
        let reason = "a pod with a user namespace cannot use the host's network, IPC or PID namespace".into();
        return Err(crate::Error::Invalid { what: "pod", value: spec.id.clone(), reason });
    }
    user_namespace::UserNamespace::new(ranges, &spec.id, || create_namespaces(spec, None))
        .context(on("create a user namespace with an id range from", ranges))
}

/// Creates and configures the network, IPC and UTS namespaces. `network` is one that was created ahead.
fn create_namespaces(spec: &PodSpec, network: Option<fs::File>) -> Result<()> {
    let mut flags = CloneFlags::CLONE_NEWUTS;
    flags.set(CloneFlags::CLONE_NEWNET, !spec.host_network && network.is_none());
    flags.set(CloneFlags::CLONE_NEWIPC, !spec.host_ipc);
    let entered = network.map_or(Ok(()), |network| setns(network, CloneFlags::CLONE_NEWNET));
    entered.and_then(|()| unshare(flags)).context(|| format!("create the namespaces of pod {}", spec.id))?;

    if !spec.host_network {
        loopback_up().context(|| "bring up the pod's loopback interface".into())?;
        // Best effort: on a kernel without one of them, unprivileged programs can only do slightly less.
        for (name, value) in default_network_sysctls(spec) {
            let _ = fs::write(Path::new("/proc/sys/net/ipv4").join(name), value);
        }
    }

    if !spec.hostname.is_empty() {
        nix::unistd::sethostname(&spec.hostname).context(|| format!("set the host name {:?}", spec.hostname))?;
    }

    for (name, value) in &spec.sysctls {
        let invalid = |reason| crate::Error::Invalid { what: "kernel parameter", value: name.clone(), reason };
        let file = sysctl::file(name, spec.host_network, spec.host_ipc).map_err(invalid)?;
        fs::write(&file, value).context(|| format!("set the kernel parameter {name} to {value:?}"))?;
    }
    Ok(())
}

/// Makes a directory a shared mount. Nothing propagates to the host, because the helper's mounts are slaves of the
/// host's.
fn make_shared_mount(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).context(on("make", dir))?;
    let none: Option<&str> = None;
    mount(Some(dir), dir, none, MsFlags::MS_BIND, none)
        .and_then(|()| mount(none, dir, none, MsFlags::MS_SHARED, none))
        .context(on("share the mounts below", dir))
}

/// `optional` options are left out if the kernel rejects them, as it does `noswap` before Linux 6.4.
fn mount_tmpfs(dir: &Path, size_bytes: u64, mode: u32, page_bytes: u64, optional: &str) -> Result<()> {
    fs::create_dir_all(dir).context(on("make", dir))?;
    let size = if size_bytes == 0 { String::new() } else { format!(",size={size_bytes}") };
    let (kind, pages) =
        if page_bytes == 0 { ("tmpfs", String::new()) } else { ("hugetlbfs", format!(",pagesize={page_bytes}")) };
    let mount_with = |extra_options: &str| {
        let options = format!("mode={mode:o}{size}{pages}{extra_options}");
        mount(Some(kind), dir, Some(kind), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str()))
    };

    let mounted = match mount_with(optional) {
        Err(nix::Error::EINVAL) => mount_with(""),
        mounted => mounted,
    };
    mounted.context(|| format!("mount tmpfs on {}", dir.display()))
}

fn loopback_up() -> io::Result<()> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: ifreq is plain data for which zeros are valid; name and flags are set before the call.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name[0] = b'l' as libc::c_char;
    request.ifr_name[1] = b'o' as libc::c_char;
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: the request outlives the call and has the type that SIOCSIFFLAGS takes.
    sys::check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &request) } as libc::c_long).map(drop)
}

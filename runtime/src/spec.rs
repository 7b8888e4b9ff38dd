//! The container runtime's pod and container specifications and states, exchanged as JSON with the helper (the per-pod
//! shim process).
//!
//! These types are independent of Kubernetes; the caller translates. Paths are absolute, and times are milliseconds
//! since the Unix epoch unless a name indicates otherwise.

use crate::profile::SeccompProfile;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The `PATH` of a program whose environment sets none.
pub(crate) const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A sandbox: the namespaces and the helper process that containers of one pod share.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodSpec {
    /// Unique on this machine, and a safe file name (a Kubernetes pod UID, for instance).
    pub id: String,
    /// Display name for records and error messages, by convention `namespace/name`. Never parsed.
    pub name: String,
    /// Hostname inside the pod; empty inherits the host's.
    pub hostname: String,
    /// Use the host's network namespace (the one of the process that owns the `Runtime`).
    pub host_network: bool,
    /// Containers see the host's processes.
    pub host_pid: bool,
    /// Use the host's System V IPC and POSIX message queues.
    pub host_ipc: bool,
    /// Runs the pod in a user namespace with ids 0 to 65535, which are unprivileged on the host. The pod then cannot
    /// share any host namespace. Pods that name the same file (created if missing, always empty) get different ranges
    /// of host ids.
    pub user_ranges: Option<PathBuf>,
    /// One PID namespace for all containers of the pod instead of one each.
    pub share_process_namespace: bool,
    /// Namespaced kernel parameters (`net.ipv4.ip_forward`, `1`), named with dots or slashes. Other parameters are
    /// always rejected.
    pub sysctls: Vec<(String, String)>,
    /// tmpfs mounts in the helper's mount namespace, for volumes that must not touch a disk. They are removed with the
    /// pod. Containers use `path` as the source of a [`Mount`].
    pub tmpfs: Vec<Tmpfs>,
    /// Directories (created if missing) in which mounts propagate between the pod's containers
    /// ([`Mount::bidirectional`]). Those mounts never reach the host and are removed with the pod.
    pub shared: Vec<PathBuf>,
    /// Size of the pod's `/dev/shm`; 0 means 64 MiB.
    pub shm_bytes: u64,
    /// QoS class, as a safe file name; empty for none. Pods of one class share a parent cgroup whose CPU weight is the
    /// sum of theirs.
    pub class: String,
    /// Pod-level limits.
    pub resources: Resources,
    /// COMPAT(0.1): set by those agents. The helper starts no container before it has a lease.
    pub leased: bool,
    /// Opaque caller data, returned by `recover`.
    pub labels: std::collections::BTreeMap<String, String>,
}

/// A tmpfs at `path` (a host directory, created if missing). From Linux 6.4 on, it is never swapped out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Tmpfs {
    /// Mount point.
    pub path: PathBuf,
    /// Upper bound in bytes; 0 leaves the kernel's default, half of the memory.
    pub size_bytes: u64,
    /// Permission bits of its root.
    pub mode: u32,
    /// Huge page size; 0 for normal pages.
    #[serde(default)]
    pub page_bytes: u64,
}

/// One container of a pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Unique for the lifetime of the pod, and a safe file name: `web-0`, then `web-1` after a restart.
    pub id: String,
    /// Display name.
    pub name: String,
    /// Id of the root file system's image (`sha256:...`, the digest of its configuration).
    pub image: String,
    /// Replaces `image` for image builds: layer directories, top first, relative to [`crate::ImageStore::layers_dir`]
    /// unless absolute. The container's changes can then be read as a diff ([`crate::Pod::upper_dir`]). The directories
    /// must outlive the container.
    pub layers: Vec<String>,
    /// Program and arguments. The program is looked up in the `PATH` of `env` when it has no slash.
    pub args: Vec<String>,
    /// Runs no program, and exits with 0 at SIGTERM. It keeps a pod running whose work happens beside its containers.
    pub is_idle: bool,
    /// Name and value pairs. Only `HOME`, `PATH`, `HOSTNAME` and (for a terminal) `TERM` are added, if missing.
    pub env: Vec<(String, String)>,
    /// Working directory, created if missing; empty means `/`.
    pub cwd: String,
    /// Volumes, in the order in which they are mounted.
    pub mounts: Vec<Mount>,
    /// Host devices that the container may open, in addition to the default ones.
    pub devices: Vec<Device>,
    /// Programs to run during the container's lifecycle. Most run as the host's root, so never take them from a tenant.
    pub hooks: Vec<Hook>,
    /// Leaves the image's `VOLUME` paths in the writable layer, for a caller that hands it to the next container.
    pub volumes_in_layer: bool,
    /// CPU, memory and process limits.
    pub resources: Resources,
    /// User, groups and privileges.
    pub security: Security,
    /// A running container of the pod whose PID namespace this one joins; it exits with that container's first process.
    /// Empty for a new PID namespace. Ignored if the pod's containers already share one.
    pub processes_of: String,
    /// A terminal instead of three pipes.
    pub tty: bool,
    /// Keep standard input open for `attach`; otherwise it is `/dev/null`.
    pub stdin: bool,
    /// Close standard input after the first attached client disconnects.
    pub stdin_once: bool,
    /// Log file in the CRI format; `None` discards the output.
    pub log: Option<LogSpec>,
    /// Added to the process's OOM score, -1000 to 1000 (a negative one needs CAP_SYS_RESOURCE on the host, else it is
    /// skipped).
    pub oom_score_adj: i32,
    /// Limits on open files and the like; unlisted ones are inherited.
    pub rlimits: Vec<Rlimit>,
    /// Signal for graceful termination (`SIGTERM` if 0); only stored for the caller.
    pub stop_signal: i32,
    /// Opaque caller data, returned by `recover`.
    pub labels: std::collections::BTreeMap<String, String>,
}

/// Keeps one entry for each name, at its first position and with its last value.
pub fn merge_env(variables: impl IntoIterator<Item = (String, String)>) -> Vec<(String, String)> {
    let mut merged = Vec::<(String, String)>::new();
    let mut positions = std::collections::HashMap::new();
    for (name, value) in variables {
        let position = *positions.entry(name.clone()).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(entry) => entry.1 = value,
            None => merged.push((name, value)),
        }
    }
    merged
}

/// A directory, file or device of the host inside a container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    /// Path on the host (or in the helper's namespace, for [`Tmpfs`]).
    pub source: PathBuf,
    /// Replaces `source`: overlay layers, as in [`ContainerSpec::layers`]. Writes are discarded with the container.
    pub layers: Vec<String>,
    /// Replaces `source` and `layers`: the id of an image to mount.
    pub image: String,
    /// A path below `source` that cannot escape it, even through symbolic links; created as a directory if missing.
    pub sub_path: String,
    /// Absolute path in the container; created if missing.
    pub target: String,
    /// Mount read-only.
    pub read_only: bool,
    /// Also mount all submounts read-only.
    pub recursive_read_only: bool,
    /// Later host mounts below `source` propagate to the container.
    pub host_to_container: bool,
    /// Like `host_to_container`, and the container's mounts also propagate to the host (and to other containers with
    /// `host_to_container`). The source mount must be shared (mount_namespaces(7)), unless it is in
    /// [`PodSpec::shared`].
    pub bidirectional: bool,
    /// Mount with `noexec`.
    pub no_exec: bool,
    /// Mount with `nosuid`.
    pub no_suid: bool,
    /// Mount with `noatime`.
    pub no_atime: bool,
    /// Mount with `nodiratime`.
    pub no_dir_atime: bool,
    /// Allow device files to be opened (otherwise `nodev`).
    pub devices: bool,
    /// Allow only the default devices, if the kernel can filter devices.
    pub default_devices: bool,
}

/// A device file of the host inside a container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the host.
    pub source: PathBuf,
    /// Absolute path in the container.
    pub target: String,
    /// Allow reading.
    pub read: bool,
    /// Allow writing.
    pub write: bool,
}

/// When and where a [`Hook`] runs, in the order of a container's lifecycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HookStage {
    /// The deprecated form of `CreateRuntime`.
    Prestart,
    /// On the host, once the container's mounts exist.
    CreateRuntime,
    /// A program of the host in the container's namespaces, before the root changes.
    CreateContainer,
    /// A program of the container, with the container's privileges.
    StartContainer,
    /// On the host, once the container's program runs.
    Poststart,
    /// On the host, when the container is removed.
    Poststop,
}

/// A hook of the OCI runtime specification.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hook {
    pub stage: HookStage,
    /// The program's absolute path.
    pub path: PathBuf,
    /// All arguments, starting with the program's name.
    pub args: Vec<String>,
    /// `NAME=VALUE` each.
    pub env: Vec<String>,
    /// Two minutes if unset.
    pub timeout_seconds: Option<u32>,
}

/// Limits; 0 means none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Relative weight in the unit of cgroup v1 (1024 = one CPU), translated for v2.
    pub cpu_shares: u64,
    /// CPU time in microseconds per `cpu_period_us`.
    pub cpu_quota_us: i64,
    /// Length of a period; 0 means 100,000.
    pub cpu_period_us: u64,
    /// Hard memory limit in bytes; exceeding it causes an OOM kill.
    pub memory_bytes: u64,
    /// Usage in bytes above which the kernel throttles and reclaims memory. cgroup v2 only.
    pub memory_high_bytes: u64,
    /// Huge page limits as (page size, bytes); here 0 is a real limit. Sizes must be in [`crate::Runtime::huge_pages`].
    pub huge_pages: Vec<(u64, u64)>,
    /// Number of processes and threads.
    pub pids: u64,
}

/// A limit of `setrlimit`, such as `nofile`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rlimit {
    /// Lower-case name.
    pub name: String,
    /// Soft limit.
    pub soft: u64,
    /// Hard limit.
    pub hard: u64,
}

/// Identity and privileges of a container's processes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    /// `user[:group]` by name or number, looked up in the image's files; empty is root. Usually the image's own.
    pub user: String,
    /// Overrides the user id of `user`.
    pub uid: Option<u32>,
    /// Overrides the group id of `user`.
    pub gid: Option<u32>,
    /// Supplemental groups, in addition to the user's groups in the image's group file.
    pub groups: Vec<u32>,
    /// Use only `groups` and ignore the image's group file.
    pub strict_groups: bool,
    /// Grant all capabilities and host devices, with no masked paths and no seccomp filter.
    pub privileged: bool,
    /// Prevent privilege escalation through set-user-ID programs.
    pub no_new_privileges: bool,
    /// Mount the root file system read-only.
    pub read_only_root: bool,
    /// Added to the default set; `ALL` for every one. With or without `CAP_`.
    pub add_capabilities: Vec<String>,
    /// Removed from the default set. `ALL` removes every capability and is applied before the additions.
    pub drop_capabilities: Vec<String>,
    /// No system call filter.
    pub seccomp_unconfined: bool,
    /// Replaces the runtime's default seccomp filter.
    pub seccomp_profile: Option<SeccompProfile>,
    /// An AppArmor profile that the kernel has loaded, or one of the names in [`crate::apparmor`].
    pub apparmor_profile: Option<String>,
    /// Leave `/proc` and `/sys` unmasked.
    pub unmasked_proc: bool,
}

/// A container's log on the host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogSpec {
    /// The live file; older ones get `.1`, `.2` and so on.
    pub path: PathBuf,
    /// Size at which a new file starts.
    pub max_bytes: u64,
    /// Number of files to retain, including the current one.
    pub max_files: u32,
}

impl LogSpec {
    /// The usual bounds: 10 MiB a file, 5 files.
    pub fn at(path: impl Into<PathBuf>) -> LogSpec {
        LogSpec { path: path.into(), max_bytes: 10 << 20, max_files: 5 }
    }
}

/// A command to run in all namespaces of a running container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecSpec {
    /// The container.
    pub container: String,
    /// Program and arguments.
    pub args: Vec<String>,
    /// Added to (and overriding) the container's own environment.
    pub env: Vec<(String, String)>,
    /// Working directory; empty means the container's.
    pub cwd: String,
    /// A terminal instead of pipes.
    pub tty: bool,
    /// Initial terminal size in columns and rows; 0 by 0 if unset.
    pub window: Option<(u16, u16)>,
}

/// Lifecycle phase of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Being created; the program has not been executed yet.
    Starting,
    /// The program runs.
    Running,
    /// The program exited or failed to start (see `error`).
    Exited,
}

/// State of one container, as reported by the helper.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerState {
    /// As in the specification.
    pub id: String,
    /// Lifecycle phase.
    pub phase: Phase,
    /// Process id as the helper sees it.
    pub pid: i32,
    /// 0 to 255; 128 + the signal number if killed by a signal; 128 if it failed to start.
    pub exit_code: i32,
    /// The signal that killed it, or 0.
    pub signal: i32,
    /// One of its processes was OOM-killed.
    pub oom_killed: bool,
    /// The reason it failed to start; empty otherwise.
    pub error: String,
    /// When its program was started.
    pub started_ms: u64,
    /// Exit time; 0 until it exits.
    pub finished_ms: u64,
}

/// State of a pod, as reported by the helper. Always a full snapshot, never a diff.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PodState {
    /// In the order in which they were started.
    pub containers: Vec<ContainerState>,
    /// The helper killed the containers because the lease expired, and starts no more.
    pub fenced: bool,
    /// COMPAT(0.1): `None` from those helpers, which can neither freeze nor drop a lease.
    #[serde(default)]
    pub lease: Option<LeaseState>,
    /// The helper no longer responds, so the pod has terminated.
    #[serde(default)]
    pub gone: bool,
    /// The helper has reported its state at least once.
    #[serde(default)]
    pub synced: bool,
}

impl PodState {
    /// Whether the containers are frozen until the lease is renewed.
    pub fn is_frozen(&self) -> bool {
        self.lease.is_some_and(|lease| lease.frozen)
    }
}

/// A pod's fencing lease ([`Pod::set_lease`](crate::Pod::set_lease)).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseState {
    /// The containers run under a lease.
    pub armed: bool,
    /// It has expired, and they are frozen.
    pub frozen: bool,
    /// How often they were frozen so far. A watcher may miss the state in between.
    pub freezes: u32,
}

/// CPU and memory of a container or pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// CPU time used since the start.
    pub cpu_usage_us: u64,
    /// Memory charged, page cache included.
    pub memory_bytes: u64,
    /// Memory charged less the page cache that can go at once.
    pub working_set_bytes: u64,
    /// Processes and threads.
    pub pids: u64,
}

/// Resource statistics that are read less often than [`Stats`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DetailedStats {
    /// Memory that is swapped out.
    pub swap_bytes: u64,
    /// The text of `io.stat`, with a line per block device. Empty with cgroup v1.
    pub io_stat: String,
    /// Anonymous memory.
    pub rss_bytes: u64,
    /// Page cache.
    pub cache_bytes: u64,
    /// 0 means no limit.
    pub memory_limit_bytes: u64,
    /// Number of OOM-killed processes.
    pub oom_kills: u64,
    /// CFS periods in which it ran.
    pub periods: u64,
    /// CFS periods in which it was throttled.
    pub throttled_periods: u64,
    /// Total time throttled.
    pub throttled_us: u64,
}

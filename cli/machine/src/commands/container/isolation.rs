//! The flags of `skiff run` for resource limits and privileges.

use anyhow::{Context as _, bail, ensure};
use skiff_operations::docker_flags::bytes;
use skiff_runtime::{Device, Resources, Rlimit, Security};

const CPU_PERIOD_US: u64 = 100_000;

#[derive(clap::Args, Debug, Clone, Default)]
#[command(next_help_heading = "Resources and privileges")]
pub struct IsolationArgs {
    /// Memory limit in bytes, with an optional k, m or g suffix
    #[arg(short, long, value_parser = bytes)]
    memory: Option<u64>,
    /// CPU limit in cores, such as 1.5
    #[arg(long, conflicts_with_all = ["cpu_period", "cpu_quota"])]
    cpus: Option<f64>,
    /// Relative CPU weight; 1024 is one CPU
    #[arg(short, long)]
    cpu_shares: Option<u64>,
    /// CFS period in microseconds
    #[arg(long)]
    cpu_period: Option<u64>,
    /// CPU time in microseconds for each period
    #[arg(long, allow_negative_numbers = true)]
    cpu_quota: Option<i64>,
    /// Maximum number of processes and threads; -1 for no limit
    #[arg(long, allow_negative_numbers = true)]
    pids_limit: Option<i64>,
    /// Adjust the OOM score, from -1000 to 1000
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    pub oom_score_adj: Option<i32>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub shm_size: Option<u64>,
    /// Set the limit nofile, nproc, core, memlock, stack or fsize; -1 for none
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit)]
    pub ulimit: Vec<Rlimit>,
    /// Set a namespaced kernel parameter
    #[arg(long, value_name = "NAME=VALUE", value_parser = sysctl)]
    pub sysctl: Vec<(String, String)>,
    /// Mount the root filesystem read-only
    #[arg(long)]
    read_only: bool,
    /// Give the container full root privileges on the host
    #[arg(long)]
    privileged: bool,
    /// Add a Linux capability (NET_ADMIN, ..., ALL)
    #[arg(long)]
    cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long)]
    cap_drop: Vec<String>,
    /// Add a supplementary group by ID
    #[arg(long, value_name = "GID")]
    group_add: Vec<u32>,
    /// no-new-privileges, seccomp=unconfined, apparmor=PROFILE or systempaths=unconfined
    #[arg(long, value_name = "OPTION")]
    security_opt: Vec<String>,
    /// Add a device of the host
    #[arg(long, value_name = "PATH[:TARGET][:rwm]", value_parser = device)]
    pub device: Vec<Device>,
    /// Share the host's PID namespace
    #[arg(long, value_parser = ["host"])]
    pub pid: Option<String>,
    /// With host, share the host's IPC namespace
    #[arg(long, value_parser = ["host", "private", "shareable"])]
    pub ipc: Option<String>,
}

impl IsolationArgs {
    pub fn resources(&self) -> anyhow::Result<Resources> {
        ensure!(self.cpus.is_none_or(|cpus| cpus == 0.0 || cpus >= 0.01), "--cpus must be at least 0.01");
        let quota_from_cpus = self.cpus.map(|cpus| (cpus * CPU_PERIOD_US as f64).round() as i64);
        Ok(Resources {
            memory_bytes: self.memory.unwrap_or(0),
            cpu_shares: self.cpu_shares.unwrap_or(0),
            cpu_quota_us: quota_from_cpus.or(self.cpu_quota).unwrap_or(0).max(0),
            cpu_period_us: self.cpu_period.unwrap_or(CPU_PERIOD_US),
            pids: self.pids_limit.and_then(|limit| limit.try_into().ok()).unwrap_or(0),
            ..Resources::default()
        })
    }

    pub fn security(&self, user: &str) -> anyhow::Result<Security> {
        let mut security = Security {
            user: user.to_owned(),
            // A user with an explicit group does not get its groups from the image.
            strict_groups: user.contains(':'),
            groups: self.group_add.clone(),
            privileged: self.privileged,
            read_only_root: self.read_only,
            add_capabilities: self.cap_add.clone(),
            drop_capabilities: self.cap_drop.clone(),
            ..Security::default()
        };

        for text in &self.security_opt {
            match text.split_once(['=', ':']).unwrap_or((text, "true")) {
                ("no-new-privileges", value @ ("true" | "false")) => security.no_new_privileges = value == "true",
                ("seccomp", "unconfined") => security.seccomp_unconfined = true,
                ("systempaths", "unconfined") => security.unmasked_proc = true,
                ("seccomp", "builtin") | ("label", "disable") => {}
                ("apparmor", profile) => security.apparmor_profile = Some(profile.to_owned()),
                _ => bail!("--security-opt {text} is not supported; `skiff run --help` lists the options"),
            }
        }
        Ok(security)
    }
}

fn ulimit(text: &str) -> anyhow::Result<Rlimit> {
    let (name, limits) = text.split_once('=').context("expected NAME=SOFT[:HARD]")?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| if text == "-1" { Ok(libc::RLIM_INFINITY) } else { text.parse() };
    let limit = Rlimit { name: name.to_owned(), soft: number(soft)?, hard: number(hard)? };
    ensure!(limit.soft <= limit.hard, "the soft limit exceeds the hard limit");
    Ok(limit)
}

fn sysctl(text: &str) -> anyhow::Result<(String, String)> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).context("expected NAME=VALUE")
}

fn device(text: &str) -> anyhow::Result<Device> {
    let (source, target, access) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rw"),
        [source, target] if target.starts_with('/') => (source, target, "rw"),
        [source, access] => (source, source, access),
        [source, target, access] => (source, target, access),
        _ => ("", "", ""),
    };
    let is_valid =
        source.starts_with('/') && target.starts_with('/') && access.chars().all(|character| "rwm".contains(character));
    ensure!(is_valid, "expected PATH[:TARGET][:rwm] with absolute paths");

    let can_read = access.contains('r');
    let can_write = access.contains('w');
    Ok(Device { source: source.into(), target: target.into(), read: can_read, write: can_write })
}

//! cgroup management, with one interface for v1 (including hybrid) and v2.
//!
//! A [`Cgroup`] is only a list of directories, so it can be stored in a record and removed by a later process, even one
//! elsewhere in the hierarchy. v2 is used if it has the cpu, memory and pids controllers; otherwise each controller's
//! v1 hierarchy gets a directory of the same name.
//!
//! `layout` decides where the tree is. `handover` lets a systemd unit restart while it holds pods of release 0.1.

pub mod handover;
mod layout;
mod memory;
mod spare;

pub use self::memory::HeldMemory;

use self::layout::{LEAF, Layout, V2_CONTROLLERS};
use crate::error::{Context, Error, Result, on};
use crate::spec::{DetailedStats, Resources, Stats};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// One removal of an ancestor can fail an attempt in each v1 hierarchy.
const CREATE_ATTEMPTS: usize = 32;

/// A cgroup: one directory on v2, one per controller on v1.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cgroup {
    /// Version 2.
    pub unified: bool,
    /// (`controller`, directory); version 2 has one with an empty name.
    pub dirs: Vec<(String, PathBuf)>,
}

impl Cgroup {
    /// Creates the cgroup `parent` outside the caller's service or session, ready for children. A leading `/` selects
    /// the root of the hierarchy on version 1 too.
    ///
    /// Local clusters share an ancestor, which one that stops removes if it is empty. Creation then starts over.
    pub fn parent(parent: &str) -> Result<Cgroup> {
        for _ in 1..CREATE_ATTEMPTS {
            match Cgroup::create_path(parent) {
                Err(Error::Io { source, .. }) if matches!(source.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => {
                }
                result => return result,
            }
        }
        Cgroup::create_path(parent)
    }

    fn create_path(parent: &str) -> Result<Cgroup> {
        let layout = Layout::of_self()?;
        let mut group = match parent.strip_prefix('/') {
            Some(_) => layout.root,
            None => layout.base,
        };

        if group.unified {
            group.vacate()?;
        }
        for part in parent.split('/').filter(|part| !part.is_empty()) {
            if group.unified {
                group.enable_controllers()?;
            }
            group = group.child(part);
            group.create()?;
        }

        if group.unified {
            group.enable_controllers()?;
        }
        Ok(group)
    }

    /// The cgroup below which [`Cgroup::parent`] creates a relative name.
    pub fn base() -> Result<Cgroup> {
        Ok(Layout::of_self()?.base)
    }

    /// The child cgroup of that name. Does not create it.
    pub fn child(&self, name: &str) -> Cgroup {
        let dirs = self.dirs.iter().map(|(controller, dir)| (controller.clone(), dir.join(name))).collect();
        Cgroup { unified: self.unified, dirs }
    }

    /// Creates the directories.
    pub fn create(&self) -> Result<()> {
        for (_, dir) in &self.dirs {
            match fs::create_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(error).context(on("create cgroup", dir));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// On v2, enables the controllers for child cgroups.
    pub fn enable_controllers(&self) -> Result<()> {
        for (_, dir) in self.dirs.iter().filter(|_| self.unified) {
            let available = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
            // Skiff sets no cpuset, but container runtimes inside pods require the controller.
            let controllers = V2_CONTROLLERS.iter().chain(&["cpuset", "hugetlb", "io"]);
            for controller in controllers.filter(|name| available.split_whitespace().any(|entry| entry == **name)) {
                write(&dir.join("cgroup.subtree_control"), &format!("+{controller}"))?;
            }
        }
        Ok(())
    }

    /// On v2, moves the cgroup's processes to a leaf. The root cgroup is exempt.
    fn vacate(&self) -> Result<()> {
        for (_, dir) in self.dirs.iter().filter(|(_, dir)| dir.join("cgroup.type").exists()) {
            let leaf = dir.join(LEAF);
            for _ in 0..10 {
                let procs = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
                if procs.trim().is_empty() {
                    break;
                }
                fs::create_dir_all(&leaf).context(on("create cgroup", &leaf))?;
                for pid in procs.lines() {
                    // The process may have exited meanwhile.
                    let _ = write(&leaf.join("cgroup.procs"), pid);
                }
            }
        }
        Ok(())
    }

    /// Applies resource limits.
    pub fn limit(&self, resources: &Resources) -> Result<()> {
        let period = if resources.cpu_period_us == 0 { 100_000 } else { resources.cpu_period_us };
        for (controller, dir) in &self.dirs {
            let set = |file: &str, value: String| write(&dir.join(file), &value);
            if resources.cpu_shares > 0 && controller.is_empty() {
                set("cpu.weight", weight(resources.cpu_shares).to_string())?;
            }
            if resources.cpu_shares > 0 && controller == "cpu" {
                set("cpu.shares", resources.cpu_shares.max(2).to_string())?;
            }

            if resources.cpu_quota_us > 0 && controller.is_empty() {
                set("cpu.max", format!("{} {period}", resources.cpu_quota_us.max(1000)))?;
            }
            if resources.cpu_quota_us > 0 && controller == "cpu" {
                set("cpu.cfs_period_us", period.to_string())?;
                set("cpu.cfs_quota_us", resources.cpu_quota_us.max(1000).to_string())?;
            }

            if resources.memory_bytes > 0 && controller.is_empty() {
                set("memory.max", resources.memory_bytes.to_string())?;
                write_if_present(&dir.join("memory.swap.max"), "0")?;
            }
            if resources.memory_bytes > 0 && controller == "memory" {
                limit_memory_v1(dir, Some(resources.memory_bytes))?;
            }
            if resources.memory_high_bytes > 0 && controller.is_empty() {
                set("memory.high", resources.memory_high_bytes.to_string())?;
            }

            for (page_bytes, bytes) in resources.huge_pages.iter().filter(|_| controller.is_empty()) {
                // With `rsvd.max`, a program fails when it maps pages instead of getting a signal when it touches them.
                for file in ["max", "rsvd.max"] {
                    let written = set(&format!("hugetlb.{}.{file}", page_name(*page_bytes)), bytes.to_string());
                    // COMPAT(0.1): pods of format 1 lack these files and were allocated no huge pages.
                    if *bytes > 0 {
                        written?;
                    }
                }
            }

            if resources.pids > 0 && (controller.is_empty() || controller == "pids") {
                set("pids.max", resources.pids.to_string())?;
            }
        }
        Ok(())
    }

    /// On v2, sets whether an OOM kill takes all processes. As with the kubelet, that unit is a container, never a pod.
    pub(crate) fn set_oom_group(&self, is_group: bool) -> Result<()> {
        let Some(dir) = self.find("") else { return Ok(()) };
        write_if_present(&dir.join("memory.oom.group"), if is_group { "1" } else { "0" })
    }

    /// Replaces the CPU and memory limits, removing those that are now unset.
    pub fn resize(&self, resources: &Resources) -> Result<()> {
        self.limit(&Resources { pids: 0, ..resources.clone() })?;
        for (controller, dir) in &self.dirs {
            let set = |file: &str, value: &str| write(&dir.join(file), value);
            if self.unified && resources.memory_high_bytes == 0 {
                set("memory.high", "max")?;
            }

            match controller.as_str() {
                "" if resources.cpu_quota_us == 0 => set("cpu.max", "max 100000")?,
                "cpu" if resources.cpu_quota_us == 0 => set("cpu.cfs_quota_us", "-1")?,
                _ => {}
            }

            match controller.as_str() {
                "" if resources.memory_bytes == 0 => {
                    set("memory.max", "max")?;
                    write_if_present(&dir.join("memory.swap.max"), "max")?;
                }
                "memory" if resources.memory_bytes == 0 => limit_memory_v1(dir, None)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Moves the calling process, which has one thread, into the group.
    pub fn enter(&self) -> Result<()> {
        // Moving a process blocks all forks on the machine and takes milliseconds; a thread that moves itself avoids
        // that lock.
        let file = if self.unified { "cgroup.procs" } else { "tasks" };
        self.dirs.iter().try_for_each(|(_, dir)| write(&dir.join(file), "0"))
    }

    /// Like [`Cgroup::enter`], for a container that may have nested cgroups. On v2 a cgroup with controllers for its
    /// children accepts no process, so the caller then joins the process `member`, if that is below this cgroup.
    pub(crate) fn enter_beside(&self, member: i32) -> Result<()> {
        let Err(error) = self.enter() else { return Ok(()) };

        let membership = fs::read_to_string(format!("/proc/{member}/cgroup")).unwrap_or_default();
        match self.find("").and_then(|dir| nested_path(dir, &membership)) {
            Some(nested) => self.child(nested).enter(),
            None => Err(error),
        }
    }

    /// On v2, opens the process list, so that a process without access to the path can move others here.
    pub(crate) fn open_v2_processes(&self) -> Result<Option<fs::File>> {
        let Some(dir) = self.find("") else { return Ok(None) };

        let path = dir.join("cgroup.procs");
        fs::OpenOptions::new().write(true).open(&path).map(Some).context(on("open", &path))
    }

    /// PIDs in this cgroup and below it, in the caller's PID namespace (others show as 0 and are omitted).
    pub fn pids(&self) -> Vec<i32> {
        let Some((_, root)) = self.dirs.iter().find(|(_, dir)| dir.exists()) else { return Vec::new() };

        let lists = subtree(root).into_iter().filter_map(|dir| fs::read_to_string(dir.join("cgroup.procs")).ok());
        let text: String = lists.collect();
        text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
    }

    /// Kills every process in the cgroup with `cgroup.kill` (Linux 5.14), or else while frozen so that none escapes by
    /// forking.
    pub fn kill(&self) {
        if self.unified && self.dirs.iter().all(|(_, dir)| write(&dir.join("cgroup.kill"), "1").is_ok()) {
            return;
        }

        let freezer = self.find("freezer").filter(|_| !self.unified);
        if let Some(dir) = freezer {
            let _ = write(&dir.join("freezer.state"), "FROZEN");
        }
        for pid in self.pids() {
            // SAFETY: kill takes no pointers. The numbers come from the group, which only holds our processes.
            unsafe { libc::kill(pid, libc::SIGKILL) };
        }

        // The container may have frozen a nested cgroup, whose processes would never exit.
        for dir in freezer.into_iter().flat_map(|dir| subtree(dir)) {
            let _ = write(&dir.join("freezer.state"), "THAWED");
        }
    }

    /// The names of the cgroups right below this one, in any of its hierarchies.
    pub(crate) fn child_names(&self) -> BTreeSet<String> {
        let entries = self.dirs.iter().filter_map(|(_, dir)| fs::read_dir(dir).ok()).flatten().flatten();
        let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    fn children(&self) -> Vec<Cgroup> {
        self.child_names().iter().map(|name| self.child(name)).collect()
    }

    /// Kills every process of the groups right below this one.
    pub fn kill_children(&self) {
        self.children().iter().for_each(Cgroup::kill);
    }

    /// Starts to freeze this cgroup, or thaws it. A cgroup below it that was frozen by itself stays frozen.
    ///
    /// # Errors
    /// The host has no freezer, or the cgroup rejects the change.
    pub fn freeze(&self, should_freeze: bool) -> Result<()> {
        let dir = self.find("freezer").ok_or(io::Error::from(io::ErrorKind::NotFound));
        let dir = dir.context(|| "find the cgroup freezer".into())?;
        if self.unified {
            write(&dir.join("cgroup.freeze"), if should_freeze { "1" } else { "0" })
        } else {
            write(&dir.join("freezer.state"), if should_freeze { "FROZEN" } else { "THAWED" })
        }
    }

    /// Whether all processes have stopped after [`Cgroup::freeze`].
    pub fn is_frozen(&self) -> bool {
        let (file, frozen_line) =
            if self.unified { ("cgroup.events", "frozen 1") } else { ("freezer.state", "FROZEN") };
        let state = self.find("freezer").and_then(|dir| fs::read_to_string(dir.join(file)).ok());
        state.is_some_and(|state| state.lines().any(|line| line == frozen_line))
    }

    /// Freezes or thaws every cgroup right below this one.
    ///
    /// # Errors
    /// The host has no freezer, or a cgroup that still exists rejects the change.
    pub fn freeze_children(&self, should_freeze: bool) -> Result<()> {
        if self.find("freezer").is_none() {
            return Err(io::Error::from(io::ErrorKind::NotFound)).context(|| "find the cgroup freezer".into());
        }

        let mut result = Ok(());
        for child in self.children() {
            if let Some(dir) = child.find("freezer")
                && let Err(error) = child.freeze(should_freeze)
                && dir.exists()
            {
                result = Err(error);
            }
        }
        result
    }

    /// On v1 a quota cannot be lower than a child's, and a removed child counts for as long as the kernel refers to it.
    fn lift_v1_cpu_quota(&self) {
        let Some(dir) = self.find("cpu").filter(|_| !self.unified) else { return };
        let file = dir.join("cpu.cfs_quota_us");

        if read_number(&file) > 0
            && let Err(error) = write(&file, "-1")
        {
            tracing::warn!("the CPU limit of a removed container may keep its pod from shrinking: {error}");
        }
    }

    /// Kills remaining processes and removes the cgroup and its children, waiting up to two seconds for them to exit.
    pub fn destroy(&self) -> Result<()> {
        self.lift_v1_cpu_quota();

        if self.dirs.iter().all(|(_, dir)| fs::remove_dir(dir).is_ok()) {
            return Ok(());
        }

        self.children().iter().try_for_each(Cgroup::destroy)?;
        let deadline = Instant::now() + Duration::from_secs(2);
        for (_, dir) in &self.dirs {
            let mut backoff = Duration::from_micros(200);
            loop {
                match fs::remove_dir(dir) {
                    Ok(()) => break,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                    Err(error) if Instant::now() > deadline => {
                        return Err(error).context(on("remove cgroup", dir));
                    }
                    Err(_) => {
                        self.kill();
                        std::thread::sleep(backoff);
                        backoff = (backoff * 2).min(Duration::from_millis(50));
                    }
                }
            }
        }
        Ok(())
    }

    /// Number of OOM kills in this cgroup.
    pub fn oom_kills(&self) -> u64 {
        self.find("memory").map_or(0, |dir| {
            let file = if self.unified { "memory.events" } else { "memory.oom_control" };
            read_keyed(&dir.join(file), "oom_kill")
        })
    }

    /// Cumulative CPU time in microseconds; 0 if unavailable.
    pub fn cpu_usage_us(&self) -> u64 {
        if self.unified {
            self.find("").map_or(0, |dir| read_keyed(&dir.join("cpu.stat"), "usage_usec"))
        } else {
            self.find("cpuacct").map_or(0, |dir| read_number(&dir.join("cpuacct.usage")) / 1000)
        }
    }

    /// Current usage; unavailable values are 0.
    pub fn stats(&self) -> Stats {
        let mut stats = Stats { cpu_usage_us: self.cpu_usage_us(), ..Stats::default() };
        if self.unified {
            let Some(dir) = self.find("") else { return stats };
            stats.memory_bytes = read_number(&dir.join("memory.current"));
            let inactive = read_keyed(&dir.join("memory.stat"), "inactive_file");
            stats.working_set_bytes = stats.memory_bytes.saturating_sub(inactive);
            stats.pids = read_number(&dir.join("pids.current"));
            return stats;
        }

        if let Some(dir) = self.find("memory") {
            stats.memory_bytes = read_number(&dir.join("memory.usage_in_bytes"));
            let inactive = read_keyed(&dir.join("memory.stat"), "total_inactive_file");
            stats.working_set_bytes = stats.memory_bytes.saturating_sub(inactive);
        }
        if let Some(dir) = self.find("pids") {
            stats.pids = read_number(&dir.join("pids.current"));
        }
        stats
    }

    /// Number of forks denied by the PID limit. Depending on the kernel, they are counted in the cgroup of the limit or
    /// of the process.
    pub fn denied_forks(&self) -> u64 {
        self.find("pids").map_or(0, |dir| read_keyed(&dir.join("pids.events"), "max"))
    }

    /// The largest number of processes and threads that it has had. Kernels before 6.1 do not report that.
    pub fn peak_pids(&self) -> Option<u64> {
        Some(read_number(&self.find("pids")?.join("pids.peak"))).filter(|peak| *peak > 0)
    }

    /// Detailed statistics; unavailable values are 0.
    pub fn details(&self) -> DetailedStats {
        let stat = |controller: &str, key: &str| {
            self.find(controller).map_or(0, |dir| read_keyed(&dir.join(format!("{controller}.stat")), key))
        };
        let [rss_key, cache_key, limit_file] = if self.unified {
            ["anon", "file", "memory.max"]
        } else {
            ["total_rss", "total_cache", "memory.limit_in_bytes"]
        };
        let limit = self.find("memory").map(|dir| read_number(&dir.join(limit_file)));
        let swap = || self.find("memory").map_or(0, |dir| read_number(&dir.join("memory.swap.current")));

        DetailedStats {
            swap_bytes: if self.unified { swap() } else { stat("memory", "total_swap") },
            io_stat: self.find("io").and_then(|dir| fs::read_to_string(dir.join("io.stat")).ok()).unwrap_or_default(),
            rss_bytes: stat("memory", rss_key),
            cache_bytes: stat("memory", cache_key),
            // v1 reports "unlimited" as its maximum value.
            memory_limit_bytes: limit.filter(|bytes| *bytes < 1 << 62).unwrap_or(0),
            oom_kills: self.oom_kills(),
            periods: stat("cpu", "nr_periods"),
            throttled_periods: stat("cpu", "nr_throttled"),
            throttled_us: if self.unified {
                stat("cpu", "throttled_usec")
            } else {
                stat("cpu", "throttled_time") / 1000
            },
        }
    }

    /// The machine's preallocated huge pages as (page size, bytes), for the sizes that child cgroups can limit.
    pub fn huge_pages(&self) -> Vec<(u64, u64)> {
        let pools = fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().flatten();
        let pool = |pool: fs::DirEntry| {
            let kib: u64 = pool.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
            let page_bytes = kib << 10;
            let count = read_number(&pool.path().join("nr_hugepages"));
            let limit = self.find("")?.join(format!("hugetlb.{}.max", page_name(page_bytes)));
            (count > 0 && limit.exists()).then_some((page_bytes, count * page_bytes))
        };
        pools.filter_map(pool).collect()
    }

    pub(crate) fn find(&self, controller: &str) -> Option<&PathBuf> {
        self.dirs.iter().find(|(name, _)| self.unified || name == controller).map(|(_, dir)| dir)
    }
}

/// A cgroup's directory and all directories below it.
fn subtree(root: &Path) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        // A directory without subdirectories has two links, which saves listing it.
        if dir.metadata().is_ok_and(|metadata| metadata.nlink() != 2) {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            pending.extend(children.map(|entry| entry.path()));
        }
        dirs.push(dir);
    }
    dirs
}

/// The path of a process's v2 cgroup below that of its container, given its `/proc/PID/cgroup`. That file and the mount
/// may have different roots, so the names of the pod and the container locate it.
fn nested_path<'a>(container: &Path, membership: &'a str) -> Option<&'a str> {
    let names = format!("/{}/{}/", container.parent()?.file_name()?.display(), container.file_name()?.display());
    let path = membership.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(path.split_once(&names)?.1)
}

/// Limits memory and swap together, so that swap adds nothing to the limit. `None` lifts it.
fn limit_memory_v1(dir: &Path, bytes: Option<u64>) -> Result<()> {
    let value = bytes.map_or_else(|| "-1".to_owned(), |bytes| bytes.to_string());
    let memory = dir.join("memory.limit_in_bytes");
    let with_swap = dir.join("memory.memsw.limit_in_bytes");
    if !with_swap.exists() {
        // Without swap accounting, only this keeps the kernel from swapping a cgroup that reaches its limit.
        if bytes.is_some() {
            write_if_present(&dir.join("memory.swappiness"), "0")?;
        }
        return write(&memory, &value);
    }

    // The kernel rejects a memory limit above the combined one, even between two writes.
    let is_increase = bytes.is_none_or(|bytes| bytes > read_number(&with_swap));
    let order = if is_increase { [with_swap, memory] } else { [memory, with_swap] };
    order.iter().try_for_each(|file| write(file, &value))
}

/// cgroup v1 shares (2 to 262144) as a v2 weight (1 to 10000); the formula is Kubernetes' (KEP-2254).
fn weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

/// Formats a huge page size as in cgroup file names.
fn page_name(bytes: u64) -> String {
    match bytes {
        0x4000_0000.. => format!("{}GB", bytes >> 30),
        0x10_0000.. => format!("{}MB", bytes >> 20),
        _ => format!("{}KB", bytes >> 10),
    }
}

fn write(file: &Path, value: &str) -> Result<()> {
    let open = fs::OpenOptions::new().write(true).open(file);
    open.and_then(|mut file| file.write_all(value.as_bytes()))
        .context(|| format!("write {value:?} to {}", file.display()))
}

/// For files that depend on the kernel's configuration.
fn write_if_present(file: &Path, value: &str) -> Result<()> {
    if file.exists() { write(file, value) } else { Ok(()) }
}

fn read_number(file: &Path) -> u64 {
    fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

fn read_keyed(file: &Path, key: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
    value.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_cpu_shares_to_weights() {
        for (shares, expected) in [(0, 1), (2, 1), (1024, 39), (262_144, 10_000)] {
            assert_eq!(weight(shares), expected, "{shares}");
        }
    }

    #[test]
    fn resize_replaces_previous_limits() {
        let temp = skiff_test_support::temp_dir("cgroup");
        let dir = temp.path().join("dir");
        let files = [
            ("", &["cpu.weight", "cpu.max", "memory.max", "memory.high", "memory.oom.group", "memory.swap.max"][..]),
            ("cpu", &["cpu.shares", "cpu.cfs_period_us", "cpu.cfs_quota_us"]),
            ("memory", &["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]),
        ];

        let check = |controller: &str, cpu_quota_us: i64, memory_bytes: u64, expected: &[(&str, &str)]| {
            fs::create_dir_all(&dir).unwrap();
            let file_names = files.iter().find(|(name, _)| *name == controller).unwrap().1;
            file_names.iter().for_each(|file| fs::write(dir.join(file), "").unwrap());
            let group = Cgroup { unified: controller.is_empty(), dirs: vec![(controller.into(), dir.clone())] };
            let resources = Resources { cpu_shares: 1024, cpu_quota_us, memory_bytes, ..Resources::default() };
            group.resize(&resources).unwrap();
            for (file, value) in expected {
                assert_eq!(fs::read_to_string(dir.join(file)).unwrap(), *value, "{file}");
            }
            skiff_tree::remove_dir_all(&dir).unwrap();
        };

        check("", 20_000, 4096, &[("cpu.weight", "39"), ("cpu.max", "20000 100000"), ("memory.max", "4096")]);
        check("", 0, 0, &[("cpu.weight", "39"), ("cpu.max", "max 100000"), ("memory.max", "max")]);
        check("", 0, 4096, &[("memory.swap.max", "0"), ("memory.oom.group", "")]);
        check("", 0, 0, &[("memory.swap.max", "max")]);
        check("cpu", 20_000, 4096, &[("cpu.shares", "1024"), ("cpu.cfs_quota_us", "20000")]);
        check("cpu", 0, 0, &[("cpu.cfs_quota_us", "-1")]);
        check("memory", 0, 4096, &[("memory.limit_in_bytes", "4096"), ("memory.memsw.limit_in_bytes", "4096")]);
        check("memory", 0, 0, &[("memory.limit_in_bytes", "-1"), ("memory.memsw.limit_in_bytes", "-1")]);
    }

    #[test]
    fn a_nested_cgroup_is_below_its_container() {
        for (membership, expected) in [
            ("0::/skiff/pod-a/c-0/init.scope\n", Some("init.scope")),
            ("1:name=systemd:/\n0::/../pod-a/c-0/a/b\n", Some("a/b")),
            ("0::/skiff/pod-a/c-0\n", None),
            ("0::/skiff/pod-b/c-0/init\n", None),
        ] {
            assert_eq!(nested_path(Path::new("/cg/skiff/pod-a/c-0"), membership), expected, "{membership}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_parent_is_created_while_its_empty_ancestor_is_removed() {
        skiff_test_support::require_root();
        let name = format!("skiff-test-ancestor-{}", std::process::id());
        let ancestor = Cgroup::base().unwrap().child(&name);
        let (_, first) = &ancestor.dirs[0];

        for _ in 0..50 {
            let created = std::thread::scope(|scope| {
                let creating = scope.spawn(|| Cgroup::parent(&format!("{name}/node")));
                while !creating.is_finished() && fs::remove_dir(first).is_err() {}
                creating.join().unwrap()
            });
            let is_whole = created.map(|group| group.dirs.iter().all(|(_, dir)| dir.is_dir()));

            ancestor.child("node").destroy().unwrap();
            ancestor.destroy().unwrap();
            assert!(is_whole.unwrap());
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_removed_child_does_not_hold_up_a_lower_cpu_limit() {
        skiff_test_support::require_root();
        let quota = |cpu_quota_us| Resources { cpu_quota_us, ..Resources::default() };
        let pod = Cgroup::parent(&format!("skiff-test-quota-{}", std::process::id())).unwrap();
        let container = pod.child("container");
        container.create().unwrap();
        pod.limit(&quota(90_000)).unwrap();
        container.limit(&quota(90_000)).unwrap();

        // Until it is reaped, the process keeps the removed cgroup alive in the kernel.
        let mut process = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        write(&container.find("cpu").unwrap().join("cgroup.procs"), &process.id().to_string()).unwrap();
        process.kill().unwrap();
        container.destroy().unwrap();
        let lowered = pod.resize(&quota(40_000));

        process.wait().unwrap();
        pod.destroy().unwrap();
        lowered.unwrap();
    }
}

//! A point-in-time sample of the resource usage of the node, its pods and their containers, from kernel counters.

use skiff_pods::{Memory, PodDirectory};
use skiff_runtime::Stats;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// The kernel reports CPU times in hundredths of a second (proc(5), `USER_HZ`).
const TICK_US: u64 = 10_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct UsageSample {
    /// Unix milliseconds, like all times in this module.
    pub at_ms: u64,
    pub node: NodeSample,
    pub pods: Vec<PodSample>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSample {
    pub boot_ms: u64,
    pub cpu_usage_us: u64,
    pub memory_bytes: u64,
    pub used_bytes: u64,
    /// Excludes inactive page cache.
    pub working_set_bytes: u64,
    /// The data filesystem's total bytes, free bytes, total inodes and free inodes.
    pub disk: [u64; 4],
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodSample {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub start_ms: u64,
    pub stats: Stats,
    pub containers: Vec<ContainerSample>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainerSample {
    pub name: String,
    pub started_ms: u64,
    pub stats: Stats,
}

pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl UsageSample {
    /// Takes a sample. Blocks on several file reads per container.
    pub fn gather(pods: &PodDirectory, data_dir: &Path) -> UsageSample {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let mut node = NodeSample::read(&read("/proc/stat"), &read("/proc/meminfo"));
        if let Ok(disk) = nix::sys::statvfs::statvfs(data_dir) {
            let size = disk.fragment_size();
            node.disk = [disk.blocks() * size, disk.blocks_available() * size, disk.files(), disk.files_available()];
        }

        let mut pod_samples = Vec::new();
        for ((namespace, name), pod) in pods.all() {
            let Some(sandbox) = pod.sandbox else { continue };
            let running = pod.containers.into_iter().filter_map(|(name, container)| {
                let stats = sandbox.container_stats(&container.running?);
                Some(ContainerSample { name, started_ms: container.started_ms.unwrap_or_default(), stats })
            });
            let containers = running.collect();
            pod_samples.push(PodSample {
                namespace,
                name,
                uid: pod.uid,
                start_ms: pod.start_ms,
                stats: sandbox.stats(),
                containers,
            });
        }

        UsageSample { at_ms: now_ms(), node, pods: pod_samples }
    }
}

impl NodeSample {
    /// Parses the contents of `/proc/stat` and `/proc/meminfo`.
    fn read(stat: &str, memory: &str) -> NodeSample {
        let line = |key: &str| stat.lines().find_map(|line| line.strip_prefix(key));
        let ticks: Vec<u64> =
            line("cpu ").into_iter().flat_map(str::split_whitespace).filter_map(|field| field.parse().ok()).collect();
        // user, nice, system, (idle, iowait), irq, softirq, steal; guest time is already included in the first two.
        let busy_ticks: u64 = ticks
            .iter()
            .enumerate()
            .filter(|(column, _)| !matches!(column, 3 | 4) && *column < 8)
            .map(|(_, count)| count)
            .sum();

        let boot_seconds: u64 = line("btime ").and_then(|text| text.trim().parse().ok()).unwrap_or_default();
        let memory = Memory::read(memory);

        NodeSample {
            boot_ms: boot_seconds * 1000,
            cpu_usage_us: busy_ticks * TICK_US,
            memory_bytes: memory.capacity_bytes,
            used_bytes: memory.used_bytes,
            working_set_bytes: memory.working_set_bytes,
            disk: [0; 4],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_and_meminfo() {
        let stat = "cpu  100 10 50 9000 300 5 6 7 90 0\ncpu0 1 1 1 1\nbtime 1700000000\n";
        let memory = "MemTotal:  1000 kB\nMemFree:  300 kB\nInactive:  500 kB\nInactive(file):  200 kB\n";
        let expected = NodeSample {
            boot_ms: 1_700_000_000_000,
            cpu_usage_us: 178 * TICK_US,
            memory_bytes: 1000 << 10,
            used_bytes: 700 << 10,
            working_set_bytes: 500 << 10,
            disk: [0; 4],
        };

        assert_eq!(NodeSample::read(stat, memory), expected);
        assert_eq!(NodeSample::read("", "odd"), NodeSample::default());
    }
}

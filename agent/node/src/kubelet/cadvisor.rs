//! `/metrics/cadvisor`: container metrics with cAdvisor's names and labels, as used by Kubernetes dashboards and
//! alerts.

use super::prometheus::seconds;
use skiff_daemon::metrics::{family, labels, single};
use skiff_pods::{Memory, PodDirectory};
use skiff_runtime::{DetailedStats, Stats};

/// Name, help text and value. Names ending in `_total` are counters.
type Metric = (&'static str, &'static str, fn(&Stats, &DetailedStats) -> f64);

const CONTAINER_METRICS: [Metric; 12] = [
    ("container_cpu_usage_seconds_total", "CPU time used", |stats, _| seconds(stats.cpu_usage_us)),
    ("container_cpu_cfs_periods_total", "Elapsed CFS enforcement periods", |_, details| details.periods as f64),
    ("container_cpu_cfs_throttled_periods_total", "Throttled CFS periods", |_, details| {
        details.throttled_periods as f64
    }),
    ("container_cpu_cfs_throttled_seconds_total", "Total time throttled, in seconds", |_, details| {
        seconds(details.throttled_us)
    }),
    ("container_memory_usage_bytes", "Memory usage including page cache, in bytes", |stats, _| {
        stats.memory_bytes as f64
    }),
    ("container_memory_working_set_bytes", "Working set, in bytes", |stats, _| stats.working_set_bytes as f64),
    ("container_memory_rss", "Anonymous memory, in bytes", |_, details| details.rss_bytes as f64),
    ("container_memory_cache", "Bytes of page cache", |_, details| details.cache_bytes as f64),
    ("container_memory_swap", "Swapped-out memory, in bytes", |_, details| details.swap_bytes as f64),
    ("container_spec_memory_limit_bytes", "Memory limit in bytes; 0 if unlimited", |_, details| {
        details.memory_limit_bytes as f64
    }),
    ("container_oom_events_total", "Processes killed by the OOM killer", |_, details| details.oom_kills as f64),
    ("container_threads", "Processes and threads", |stats, _| stats.pids as f64),
];

/// Network metrics with their columns in `/proc/PID/net/dev` (proc_net(5)).
const NETWORK_METRICS: [(&str, usize); 8] = [
    ("container_network_receive_bytes_total", 0),
    ("container_network_receive_packets_total", 1),
    ("container_network_receive_errors_total", 2),
    ("container_network_receive_packets_dropped_total", 3),
    ("container_network_transmit_bytes_total", 8),
    ("container_network_transmit_packets_total", 9),
    ("container_network_transmit_errors_total", 10),
    ("container_network_transmit_packets_dropped_total", 11),
];

/// Disk metrics with their keys in `io.stat`.
const DISK_METRICS: [(&str, &str); 4] = [
    ("container_fs_reads_bytes_total", "rbytes="),
    ("container_fs_reads_total", "rios="),
    ("container_fs_writes_bytes_total", "wbytes="),
    ("container_fs_writes_total", "wios="),
];

/// One counter of `io.stat` for each device, which is named by `MAJOR:MINOR`.
fn disk_counts<'a>(io_stat: &'a str, key: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    io_stat.lines().filter_map(move |line| {
        let (device, counts) = line.split_once(' ')?;
        Some((device, counts.split(' ').find_map(|count| count.strip_prefix(key))?.parse().ok()?))
    })
}

fn device_path(number: &str) -> String {
    let link = std::fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    link.file_name().map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

/// Collects the metrics. Blocks on several file reads per container.
pub fn gather(pods: &PodDirectory) -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let pods = pods.all();

    let mut containers = Vec::new();
    let mut links = Vec::new();
    for ((namespace, name), pod) in &pods {
        let (Some(sandbox), Some(spec)) = (&pod.sandbox, &pod.object.spec) else { continue };
        for (container, state) in &pod.containers {
            let Some(id) = &state.running else { continue };
            let mut declared = spec.containers.iter().chain(spec.init_containers.iter().flatten());
            let declared = declared.find(|declared| declared.name == *container);
            let image = declared.and_then(|declared| declared.image.as_deref()).unwrap_or_default();
            let labels = [
                ("container", container.as_str()),
                ("image", image),
                ("name", id),
                ("namespace", namespace),
                ("pod", name),
            ];
            containers.push((self::labels(&labels), sandbox.container_stats(id), sandbox.container_details(id)));
        }

        let helper_pid = sandbox.helper_pid().ok().filter(|_| pod.own_network);
        links.extend(helper_pid.map(|pid| (namespace, name, read(&format!("/proc/{pid}/net/dev")))));
    }

    let mut output = String::new();
    for (name, help, value) in CONTAINER_METRICS {
        output += &family(
            name,
            help,
            containers.iter().map(|(labels, stats, details)| (labels.clone(), value(stats, details))),
        );
    }

    for (name, key) in DISK_METRICS {
        let series = containers.iter().flat_map(|(labels, _, details)| {
            let with_device = |number| [&labels[..], &[("device", device_path(number))]].concat();
            disk_counts(&details.io_stat, key).map(move |(number, count)| (with_device(number), count))
        });
        output += &family(name, "Disk I/O of the container", series);
    }

    for (name, column) in NETWORK_METRICS {
        let series = links.iter().flat_map(|(namespace, pod, table)| {
            let rows = table.lines().filter_map(|line| line.trim().split_once(':')).filter(|(link, _)| *link != "lo");
            rows.map(move |(link, counts)| {
                let count = counts.split_whitespace().nth(column).and_then(|count| count.parse().ok());
                (labels(&[("interface", link), ("namespace", namespace), ("pod", pod)]), count.unwrap_or_default())
            })
        });
        output += &family(name, "Traffic on a network interface of the pod", series);
    }

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = Memory::read(&read("/proc/meminfo"));
    output += &single("machine_cpu_cores", "Processors", cores as f64);
    output += &single("machine_memory_bytes", "Memory", memory.capacity_bytes as f64);
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_io_stat() {
        let text = "8:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=0 dios=0\n7:1 \n259:0 rbytes=1 wbytes=9\n";
        assert_eq!(disk_counts(text, "wbytes=").collect::<Vec<_>>(), [("8:0", 512.0), ("259:0", 9.0)]);
    }
}

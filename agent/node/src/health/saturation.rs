//! Finds the pod that saturates the CPUs, a disk or the conntrack table.
//!
//! The pods are measured only while a resource is saturated. A pod's helper writes its log, and counts as a part of it.

use super::latest::publish;
use crate::context::Agent;
use nix::sched::sched_getaffinity;
use nix::unistd::Pid;
use skiff_daemon::polling::next_round;
use skiff_health::shortage::{Consumer, Lack, NodeShortage};
use skiff_pods::{Key, PodDirectory};
use skiff_runtime::Pod as Sandbox;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(10);
const CPU_BUSY_PERCENT: u64 = 90;
/// A pod is named if it uses this fraction of the resource.
const SHARE_DIVISOR: u64 = 5;
/// An episode outlasts this many calm samples.
const DIPS_MAX: u32 = 1;
/// `USER_HZ` is 100 (proc(5)).
const TICK_MS: u64 = 10;

/// A cumulative counter of each pod, by its name and UID.
type Counters = BTreeMap<(Key, String), u64>;

/// A period in which a resource is saturated.
struct Episode {
    began_at: Instant,
    sampled_at: Instant,
    counters: Counters,
    dips: u32,
    consumer: Option<Consumer>,
}

/// `supply` is set while the resource is saturated, and is what it delivers each second in the counters' unit.
fn advance(
    episode: Option<Episode>,
    now: Instant,
    supply: Option<u64>,
    read: impl Fn() -> Counters,
) -> Option<Episode> {
    let Some(earlier) = episode else {
        return supply.map(|_| Episode { began_at: now, sampled_at: now, counters: read(), dips: 0, consumer: None });
    };
    let Some(supply) = supply else {
        return (earlier.dips < DIPS_MAX).then_some(Episode { dips: earlier.dips + 1, ..earlier });
    };

    let counters = read();
    let elapsed_ms = (now - earlier.sampled_at).as_millis().max(1) as u64;
    let rates = counters.iter().map(|(pod, total)| {
        let before = earlier.counters.get(pod).copied().unwrap_or(0);
        (pod.0.clone(), total.saturating_sub(before).saturating_mul(1000) / elapsed_ms)
    });
    let consumer = largest(rates, supply);

    // The time counts for one consumer, so that a series of short jobs on a busy machine is no long shortage.
    let name = |consumer: &Option<Consumer>| consumer.as_ref().map(|one| (one.namespace.clone(), one.pod.clone()));
    let began_at = if name(&consumer) == name(&earlier.consumer) { earlier.began_at } else { earlier.sampled_at };
    Some(Episode { began_at, sampled_at: now, counters, dips: 0, consumer })
}

fn largest(amounts: impl Iterator<Item = (Key, u64)>, total: u64) -> Option<Consumer> {
    let ((namespace, pod), used) = amounts.max_by_key(|(_, amount)| *amount)?;
    (used > total / SHARE_DIVISOR).then_some(Consumer { namespace, pod, used, grown: 0 })
}

#[derive(Default)]
struct Monitor {
    /// The idle and the total ticks of the CPUs.
    ticks: Option<(u64, u64)>,
    cpu: Option<Episode>,
    disk: Option<Episode>,
}

/// `disk_throughput` is set while a disk is busy.
pub async fn monitor(
    agent: &'static Agent,
    pods: &PodDirectory,
    disk_throughput: &watch::Sender<Option<u64>>,
    saturated: &watch::Sender<Vec<NodeShortage>>,
) -> anyhow::Result<Infallible> {
    let mut monitor = Monitor::default();
    loop {
        let pods = pods.clone();
        let throughput = *disk_throughput.borrow();
        let sample = move || (monitor.sample(agent, &pods, throughput), monitor);

        let found;
        (found, monitor) = tokio::task::spawn_blocking(sample).await?;
        publish(saturated, found);
        next_round(INTERVAL).await;
    }
}

impl Monitor {
    fn sample(&mut self, agent: &Agent, pods: &PodDirectory, disk_throughput: Option<u64>) -> Vec<NodeShortage> {
        let now = Instant::now();
        let millicores = self.saturated_millicores();
        self.cpu = advance(self.cpu.take(), now, millicores, || counters(pods, cpu_ms));
        self.disk = advance(self.disk.take(), now, disk_throughput, || counters(pods, disk_bytes));

        let mut found = Vec::new();
        for (lack, episode) in [(Lack::Cpu, &self.cpu), (Lack::DiskTime, &self.disk)] {
            if let Some(Episode { began_at, consumer: consumer @ Some(_), .. }) = episode {
                let seconds = (now - *began_at).as_secs();
                found.push(NodeShortage { lack, seconds, consumer: consumer.clone(), stopped: Vec::new() });
            }
        }

        if let consumer @ Some(_) = connection_hog(agent, pods) {
            found.push(NodeShortage { lack: Lack::Connections, consumer, ..NodeShortage::default() });
        }
        found
    }

    /// The capacity of the CPUs that this node may use, if they have hardly been idle since the last call.
    fn saturated_millicores(&mut self) -> Option<u64> {
        let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
        let (idle, total) = cpu_ticks(&read("/proc/stat"), |cpu| allowed.is_set(cpu) == Ok(true));
        let (idle_before, total_before) = self.ticks.replace((idle, total))?;

        let idle_percent = (100 * idle.saturating_sub(idle_before)).checked_div(total.saturating_sub(total_before))?;
        if idle_percent > 100 - CPU_BUSY_PERCENT {
            return None;
        }
        Some(1000 * std::thread::available_parallelism().ok()?.get() as u64)
    }
}

/// Empty if the file is absent, as for a process that has exited.
fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Sums the idle and the total ticks of some CPUs in `/proc/stat`.
fn cpu_ticks(stat: &str, is_allowed: impl Fn(usize) -> bool) -> (u64, u64) {
    let mut idle = 0;
    let mut total = 0;
    for (name, fields) in stat.lines().filter_map(|line| line.strip_prefix("cpu")?.split_once(' ')) {
        if name.parse().is_ok_and(&is_allowed) {
            // user, nice, system, idle, iowait, irq, softirq and steal.
            let ticks: Vec<u64> = fields.split(' ').take(8).filter_map(|field| field.parse().ok()).collect();
            idle += ticks.iter().skip(3).take(2).sum::<u64>();
            total += ticks.iter().sum::<u64>();
        }
    }
    (idle, total)
}

fn counters(pods: &PodDirectory, measure: fn(&Sandbox) -> u64) -> Counters {
    pods.all().into_iter().filter_map(|(key, pod)| Some(((key, pod.uid), measure(&pod.sandbox?)))).collect()
}

fn cpu_ms(sandbox: &Sandbox) -> u64 {
    let stat = sandbox.helper_pid().map(|pid| read(&format!("/proc/{pid}/stat"))).unwrap_or_default();
    let user_and_system = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
    let helper_ticks: u64 = user_and_system.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();

    sandbox.cpu_usage_us() / 1000 + helper_ticks * TICK_MS
}

/// A process's counters include those of the children that it has reaped. Unlike `io.stat`, they exist on cgroup v1.
fn disk_bytes(sandbox: &Sandbox) -> u64 {
    let pids = sandbox.cgroup().pids().into_iter().chain(sandbox.helper_pid());
    pids.map(|pid| transferred_bytes(&read(&format!("/proc/{pid}/io")))).sum()
}

fn transferred_bytes(io: &str) -> u64 {
    let value = |key: &str| io.lines().find_map(|line| line.strip_prefix(key)?.parse::<u64>().ok()).unwrap_or(0);
    value("read_bytes: ") + value("write_bytes: ").saturating_sub(value("cancelled_write_bytes: "))
}

fn connection_hog(agent: &Agent, pods: &PodDirectory) -> Option<Consumer> {
    let tracked = crate::diagnostics::nearly_full_conntrack()?;
    let attached = agent.network.pods();
    let counts = skiff_network::connections::count(attached.iter().flat_map(|pod| pod.ips.clone()));
    let counts = counts.inspect_err(|error| tracing::debug!("cannot count the pods' connections: {error}")).ok()?;

    let amounts = pods.all().into_iter().filter_map(|(key, pod)| {
        let ips = &attached.iter().find(|attached| attached.uid == pod.uid)?.ips;
        Some((key, ips.iter().filter_map(|ip| counts.get(ip)).sum()))
    });
    largest(amounts, tracked)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample has whether a CPU was saturated, and the seconds that the pods `a` and `b` have used of it.
    fn named(samples: &[(bool, u64, u64)]) -> Option<(String, u64, u64)> {
        let mut now = Instant::now();
        let mut episode = None;
        for &(is_saturated, a, b) in samples {
            now += INTERVAL;
            let pod = |name: &str, seconds: u64| (((String::new(), name.to_owned()), String::new()), seconds * 1000);
            episode = advance(episode, now, is_saturated.then_some(1000), || [pod("a", a), pod("b", b)].into());
        }

        let episode = episode?;
        episode.consumer.map(|consumer| (consumer.pod, consumer.used, (now - episode.began_at).as_secs()))
    }

    #[test]
    fn names_the_pod_that_takes_a_saturated_resource() {
        assert_eq!(named(&[(true, 900, 0), (true, 901, 8), (true, 902, 16)]), Some(("b".into(), 800, 20)));
        assert_eq!(named(&[(true, 0, 0), (true, 9, 0), (true, 9, 9)]), Some(("b".into(), 900, 10)), "a new consumer");
        assert_eq!(named(&[(true, 0, 0), (true, 1, 1)]), None, "the host takes it");
        assert_eq!(named(&[(false, 0, 0), (false, 9, 0)]), None, "another CPU is idle");

        let dip = [(true, 0, 0), (true, 9, 0), (false, 12, 0)];
        assert_eq!(named(&[&dip[..], &[(true, 21, 0)]].concat()), Some(("a".into(), 600, 30)));
        assert_eq!(named(&[&dip[..], &[(false, 12, 0)]].concat()), None);
    }

    #[test]
    fn parses_proc_files() {
        let stat = "cpu  9 9 9 9 9 9 9 9 0 0\ncpu0 1 1 1 50 5 1 1 1 7 0\ncpu1 70 0 9 2 1 0 0 3 0 0\nctxt 5\n";
        assert_eq!(cpu_ticks(stat, |_| true), (58, 146));
        assert_eq!(cpu_ticks(stat, |cpu| cpu == 1), (3, 85));

        assert_eq!(transferred_bytes("wchar: 9\nread_bytes: 100\nwrite_bytes: 50\ncancelled_write_bytes: 20\n"), 130);
    }
}

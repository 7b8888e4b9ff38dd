//! Samples Skiff's own processes on this machine: their usage for the history, and those that are busy without work.

use super::latest::publish;
use crate::context::Agent;
use crate::history::History;
use skiff_daemon::polling::next_round;
use skiff_health::process::{BusyProcess, Role};
use skiff_health::process_monitor::{INTERVAL, ProcessMonitor, Usage};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use tokio::sync::watch;
use tokio::time::Instant;

/// By PID.
type Monitors = BTreeMap<i32, ProcessMonitor>;

pub async fn monitor(
    agent: &'static Agent,
    history: &History,
    busy: &watch::Sender<Vec<BusyProcess>>,
) -> anyhow::Result<Infallible> {
    let mut monitors = Monitors::new();
    let mut sampled_at: Option<Instant> = None;

    loop {
        let usage;
        (monitors, usage) = tokio::task::spawn_blocking(move || sample(agent, monitors)).await?;

        // The first sample includes what an earlier agent has recorded.
        if let Some(previous) = sampled_at.replace(Instant::now()) {
            history.observe_processes(previous.elapsed(), usage);
        }

        // A server reports itself, because it knows its requests and may have no agent.
        let of_node = monitors.values().filter(|monitor| monitor.role != Role::Server);
        publish(busy, of_node.filter_map(ProcessMonitor::verdict).collect());
        next_round(INTERVAL).await;
    }
}

/// The memory of all of them together. Blocks.
pub fn memory_bytes(agent: &Agent) -> u64 {
    let (_, usage) = sample(agent, Monitors::new());
    usage.values().map(|used| used.memory_bytes).sum()
}

/// Returns the monitors of the processes that run now, and the usage of each role.
fn sample(agent: &Agent, mut known: Monitors) -> (Monitors, BTreeMap<Role, Usage>) {
    let own = std::process::id() as i32;
    let parent = nix::unistd::getppid().as_raw();
    let mut monitors = Monitors::new();
    let mut usage = BTreeMap::from([(Role::PodHelper, Usage::default())]);

    for pid in [own, parent].into_iter().chain(agent.runtime.helper_cgroup().pids()) {
        let discover = || {
            let role = if pid == own { Role::Agent } else { role_of(&fs::read(format!("/proc/{pid}/cmdline")).ok()?)? };
            Some(ProcessMonitor::new(role, pid))
        };
        let Some(mut monitor) = known.remove(&pid).or_else(discover) else { continue };

        let requests = if monitor.role == Role::DataPlane { agent.dataplane.request_count() } else { 0 };
        // The process has exited meanwhile.
        let Ok(used) = monitor.sample(requests) else { continue };

        let sum = usage.entry(monitor.role).or_default();
        sum.cpu += used.cpu;
        sum.memory_bytes += used.memory_bytes;
        monitors.insert(pid, monitor);
    }
    (monitors, usage)
}

/// Recognizes the agent's parent, or a member of the helpers' cgroup.
fn role_of(command_line: &[u8]) -> Option<Role> {
    let mut arguments = command_line.split(|byte| *byte == 0);

    match (arguments.next()?, arguments.next()) {
        (b"skiff-dataplane", _) => Some(Role::DataPlane),
        (b"skiff-pod" | b"skiff-spawner", _) => Some(Role::PodHelper),
        (_, Some(b"server")) => Some(Role::Server),
        _ => None,
    }
}

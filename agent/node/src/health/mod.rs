//! Measures this node for the list of problems, and hands the result to the heartbeats. It judges nothing. The ports of
//! pods also go to their status.

pub mod host_sockets;
mod images;
mod latest;
mod listeners;
mod paths;
mod port_reports;
pub mod probes;
mod processes;
mod saturation;
pub mod usage;
mod volumes;

use crate::context::Agent;
use crate::diagnostics;
use crate::history::History;
use crate::network::placement;
use futures_util::FutureExt as _;
use latest::publish;
use listeners::ListenerChecks;
use skiff_daemon::polling::{next_round, round_after};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::disk::DiskHealth;
use skiff_health::disk_monitor::DiskMonitor;
use skiff_health::observed::{
    BypassedDenial, ClosedPort, ENTRIES_MAX, FailingTask, INTERVAL, NodeHealth, UnavailableImage, VolumeSpace,
};
use skiff_health::process::BusyProcess;
use skiff_health::shortage::NodeShortage;
use skiff_network::firewall::{Admission, Bypass};
use skiff_objects::ingress;
use skiff_pods::{PodDirectory, ShortageLog};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use volumes::VolumeMonitor;

/// Volumes and the host's settings change slowly, and cost more to read.
const SLOW_INTERVAL: Duration = Duration::from_secs(20);
const OUTSIDERS_INTERVAL: Duration = Duration::from_secs(10);
/// Changes within this time share one report.
const CHANGE_WAIT: Duration = Duration::from_millis(200);
/// Pods that change within this time share one listing of sockets.
const LISTING_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The pause after a listing is this multiple of its duration, because a pod may have very many sockets.
const LISTING_PAUSE_FACTOR: u32 = 10;

/// The latest results of the measurements that may block.
#[derive(Default)]
struct Latest {
    closed_ports: watch::Sender<Vec<ClosedPort>>,
    unreachable: watch::Sender<Vec<String>>,
    volumes: watch::Sender<Vec<VolumeSpace>>,
    faults: watch::Sender<Vec<String>>,
    busy_processes: watch::Sender<Vec<BusyProcess>>,
    unavailable_images: watch::Sender<Vec<UnavailableImage>>,
    /// The bytes per second of a busy disk.
    disk_throughput: watch::Sender<Option<u64>>,
    saturated: watch::Sender<Vec<NodeShortage>>,
    outsiders: watch::Sender<Vec<IpAddr>>,
}

/// Each measurement has its own loop, so that one which hangs on a disk or a path delays no report.
pub async fn run(
    agent: &'static Agent,
    pods: PodDirectory,
    shortages: Arc<ShortageLog>,
    history: Arc<History>,
) -> TaskResult {
    let latest = Latest::default();

    let Err(error) = tokio::select! {
        stopped = report(agent, &latest, &shortages) => stopped,
        stopped = check_listeners(agent, pods.clone(), &latest) => stopped,
        stopped = paths::monitor(agent, &latest.unreachable) => stopped,
        stopped = images::monitor(agent, &latest.unavailable_images) => stopped,
        stopped = processes::monitor(agent, &history, &latest.busy_processes) => stopped,
        stopped = saturation::monitor(agent, &pods, &latest.disk_throughput, &latest.saturated) => stopped,
        stopped = list_outsiders(agent, &latest) => stopped,
        stopped = check_slowly(agent, &pods, &latest) => stopped,
    };
    Err(error)
}

fn describe(Bypass { port, protocol, firewall, chain, condition }: Bypass) -> BypassedDenial {
    BypassedDenial { port: format!("{port}/{}", protocol.as_str()), firewall, chain, condition }
}

async fn report(agent: &Agent, latest: &Latest, shortages: &ShortageLog) -> anyhow::Result<Infallible> {
    let paths = [agent.options.data_dir.clone(), agent.link.dir().join("volumes")];
    let mut monitors = paths.map(DiskMonitor::new);
    let mut unreachable = latest.unreachable.subscribe();
    let mut closed_ports = latest.closed_ports.subscribe();

    loop {
        let mut disks: Vec<DiskHealth> = Vec::new();
        for monitor in &mut monitors {
            let disk = monitor.sample().await.filter(|disk| disks.iter().all(|known| known.device != disk.device));
            disks.extend(disk.map(|disk| DiskHealth { consumer: shortages.disk_consumer(disk.device), ..disk }));
        }
        latest.disk_throughput.send_replace(monitors.iter().filter_map(DiskMonitor::busy_throughput).max());

        let (failing_backends, mut failing_tasks) = agent.dataplane.failures();
        failing_tasks.extend(FailingTask::among("agent", &tasks::statuses()));
        let health = NodeHealth {
            now: jiff::Timestamp::now(),
            disks,
            volumes: truncate_entries(&latest.volumes.borrow()),
            shortages: [shortages.report(), latest.saturated.borrow().clone()].concat(),
            closed_ports: truncate_entries(&closed_ports.borrow_and_update()),
            uses_cni: agent.options.network.cni_dir.is_some(),
            failing_backends: truncate_entries(&failing_backends),
            full_proxy: truncate_entries(&agent.dataplane.full_proxy()),
            unreachable: unreachable.borrow_and_update().clone(),
            placement: Some(placement::of(agent)),
            failing_tasks: truncate_entries(&failing_tasks),
            busy_processes: truncate_entries(&latest.busy_processes.borrow()),
            faults: truncate_entries(&latest.faults.borrow()),
            outsiders: truncate_entries(&latest.outsiders.borrow()),
            blocked_ports: ingress_ports(agent, Admission::Closed),
            limited_ports: ingress_ports(agent, Admission::Limited),
            resolver_outages: truncate_entries(&agent.dataplane.resolver_outages()),
            unavailable_images: truncate_entries(&latest.unavailable_images.borrow()),
            bypassed_denials: agent
                .firewall
                .borrow()
                .bypasses
                .iter()
                .take(ENTRIES_MAX)
                .cloned()
                .map(describe)
                .collect(),
        };
        agent.link.report_health(skiff_json::to_vec(&health)?);

        let change = async {
            tokio::select! { _ = unreachable.changed() => {}, _ = closed_ports.changed() => {} }
        };
        tokio::select! {
            () = next_round(INTERVAL) => {}
            () = change.then(|()| sleep(CHANGE_WAIT)) => {}
        }
    }
}

/// The Ingress ports that the host's firewall treats in this way.
fn ingress_ports(agent: &Agent, admission: Admission) -> Vec<u16> {
    let tables = agent.link.tables().borrow().clone();
    let node = tables.nodes.get(&(String::new(), agent.options.node.clone()));
    let mut ports = node.map(|node| ingress::ports(node)).unwrap_or_default();

    ports.retain(|port| agent.firewall.borrow().admission(*port) == admission);
    ports
}

fn truncate_entries<T: Clone>(entries: &[T]) -> Vec<T> {
    entries.iter().take(ENTRIES_MAX).cloned().collect()
}

async fn check_listeners(agent: &Agent, pods: PodDirectory, latest: &Latest) -> anyhow::Result<Infallible> {
    let mut checks = ListenerChecks::new(pods.clone());
    let mut full_round_at = Instant::now();

    loop {
        let began = Instant::now();
        let is_full_round = began >= full_round_at;
        if is_full_round {
            let tables = agent.link.tables().borrow().clone();
            checks.follow(tables, &agent.options.node);
            full_round_at = round_after(began + INTERVAL / 2, INTERVAL);
        }
        checks.measure(is_full_round).await?;
        publish(&latest.closed_ports, checks.closed_ports());

        let earliest = began + (began.elapsed() * LISTING_PAUSE_FACTOR).clamp(LISTING_PAUSE_MIN, INTERVAL);
        let period = checks.period().filter(|period| *period < INTERVAL);
        let next_at = period.map_or(full_round_at, |period| round_after(earliest, period).min(full_round_at));
        tokio::select! {
            () = sleep_until(next_at) => {}
            () = pods.port_reporter_changed() => sleep_until(earliest).await,
        }
    }
}

async fn list_outsiders(agent: &Agent, latest: &Latest) -> anyhow::Result<Infallible> {
    loop {
        match agent.network.outsiders().await {
            Ok(outsiders) => publish(&latest.outsiders, outsiders),
            // Other software may have deleted the table, which is then repaired.
            Err(error) => tracing::debug!("cannot list the sources that the member filter has dropped: {error:#}"),
        }
        next_round(OUTSIDERS_INTERVAL).await;
    }
}

async fn check_slowly(agent: &'static Agent, pods: &PodDirectory, latest: &Latest) -> anyhow::Result<Infallible> {
    let mut volumes = VolumeMonitor::default();
    loop {
        let pods = pods.clone();
        let faults = tokio::task::spawn_blocking(move || {
            let mut faults = diagnostics::standing_faults(&agent.network, agent.link.dir());
            faults.extend(diagnostics::unconfined_pods(&pods));
            faults
        });
        latest.faults.send_replace(faults.await?);
        latest.volumes.send_replace(volumes.sample(agent).await?);

        next_round(SLOW_INTERVAL).await;
    }
}

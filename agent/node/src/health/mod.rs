//! Measures this node for the list of problems, and hands the result to the heartbeats. It judges nothing, and writes
//! nothing.

mod latest;
mod listeners;
mod paths;
mod volumes;

use crate::context::Agent;
use crate::diagnostics;
use crate::network::placement;
use futures_util::FutureExt as _;
use latest::publish;
use listeners::ListenerChecks;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::disk::DiskHealth;
use skiff_health::disk_monitor::DiskMonitor;
use skiff_health::observed::{BypassedDenial, ClosedPort, ENTRIES_MAX, FailingTask, INTERVAL, NodeHealth, VolumeSpace};
use skiff_network::firewall::Bypass;
use skiff_pods::PodDirectory;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use volumes::VolumeMonitor;

/// Volumes and the host's settings change slowly, and cost more to read.
const SLOW_INTERVAL: Duration = Duration::from_secs(20);
/// Changes within this time share one report.
const CHANGE_WAIT: Duration = Duration::from_millis(200);

/// The latest results of the measurements that may block.
#[derive(Default)]
struct Latest {
    closed_ports: watch::Sender<Vec<ClosedPort>>,
    unreachable: watch::Sender<Vec<String>>,
    volumes: watch::Sender<Vec<VolumeSpace>>,
    faults: watch::Sender<Vec<String>>,
}

/// Each measurement has its own loop, so that one which hangs on a disk or a path delays no report.
pub async fn run(agent: &'static Agent, pods: PodDirectory) -> TaskResult {
    let latest = Latest::default();

    let Err(error) = tokio::select! {
        stopped = report(agent, &latest) => stopped,
        stopped = check_listeners(agent, pods.clone(), &latest) => stopped,
        stopped = paths::monitor(agent, &latest.unreachable) => stopped,
        stopped = check_slowly(agent, &pods, &latest) => stopped,
    };
    Err(error)
}

fn describe(Bypass { port, protocol, firewall, chain, condition }: Bypass) -> BypassedDenial {
    BypassedDenial { port: format!("{port}/{}", protocol.as_str()), firewall, chain, condition }
}

async fn report(agent: &Agent, latest: &Latest) -> anyhow::Result<Infallible> {
    let paths = [agent.options.data_dir.clone(), agent.link.dir().join("volumes")];
    let mut monitors = paths.map(DiskMonitor::new);
    let mut unreachable = latest.unreachable.subscribe();
    let mut closed_ports = latest.closed_ports.subscribe();

    loop {
        let mut disks: Vec<DiskHealth> = Vec::new();
        for monitor in &mut monitors {
            let disk = monitor.sample().await.filter(|disk| disks.iter().all(|known| known.device != disk.device));
            disks.extend(disk);
        }

        let (failing_backends, mut failing_tasks) = agent.dataplane.failures();
        failing_tasks.extend(FailingTask::among("agent", &tasks::statuses()));
        let health = NodeHealth {
            now: jiff::Timestamp::now(),
            disks,
            volumes: truncate_entries(&latest.volumes.borrow()),
            closed_ports: truncate_entries(&closed_ports.borrow_and_update()),
            uses_cni: agent.options.network.cni_dir.is_some(),
            failing_backends: truncate_entries(&failing_backends),
            unreachable: unreachable.borrow_and_update().clone(),
            placement: Some(placement::of(agent)),
            failing_tasks: truncate_entries(&failing_tasks),
            faults: truncate_entries(&latest.faults.borrow()),
            bypassed_denials: agent
                .firewall_bypasses
                .borrow()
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
            () = change.then(|()| tokio::time::sleep(CHANGE_WAIT)) => {}
        }
    }
}

fn truncate_entries<T: Clone>(entries: &[T]) -> Vec<T> {
    entries.iter().take(ENTRIES_MAX).cloned().collect()
}

async fn check_listeners(agent: &Agent, pods: PodDirectory, latest: &Latest) -> anyhow::Result<Infallible> {
    let mut checks = ListenerChecks::new(pods);
    loop {
        let tables = agent.link.tables().borrow().clone();
        checks.follow(tables, &agent.options.node);
        publish(&latest.closed_ports, checks.closed_ports().await?);

        next_round(INTERVAL).await;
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

//! This server's measurements of itself, for its own list of problems and for those of the other servers.

use crate::dns;
use crate::state::features::Health;
use anyhow::Context as _;
use jiff::Timestamp;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::disk_monitor::DiskMonitor;
use skiff_health::observed::{ENTRIES_MAX, FailingTask, INTERVAL, ServerHealth};
use skiff_health::process::Role;
use skiff_health::process_monitor::{self, ProcessMonitor};
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_health_controller::{SILENCE, storage};
use std::sync::Arc;
use std::time::Instant;

/// A fetch also fails while the server that has the image restarts.
const IMAGE_ATTEMPTS: u32 = 3;

pub async fn monitor_disk(server: Arc<Health>) -> TaskResult {
    let mut monitor = DiskMonitor::new(server.options.data_dir.clone());
    loop {
        server.health_inputs.own.disk.send_replace(monitor.sample().await);
        next_round(INTERVAL).await;
    }
}

pub async fn monitor_process(server: Arc<Health>) -> TaskResult {
    let mut monitor = ProcessMonitor::new(Role::Server, std::process::id() as i32);
    loop {
        let requests = server.api.get().map_or(0, |api| api.completed_requests());
        monitor.sample(requests).context("reading this process's counters in /proc")?;
        server.health_inputs.own.busy.send_replace(monitor.verdict());

        next_round(process_monitor::INTERVAL).await;
    }
}

/// Reads only memory.
pub fn health(server: &Health) -> ServerHealth {
    let measurements = &server.health_inputs.own;
    let status = server.store.status();
    let is_leader = status.leadership.is_leader();
    let now = Timestamp::now();

    let view = server.view.read();
    let names = view.nodes.iter().map(|(key, _)| &key.name);
    let silent = names.filter(|name| server.heartbeats.absence(name, Instant::now()) >= SILENCE / 2);

    let writes = server.store.write_latency();
    let disk = measurements.disk.borrow().clone().map(|disk| disk.with_writes(writes.pending, writes.recent));

    let mut problems = server.alert_problems.borrow().clone();
    problems.extend(server.reboots.problem.borrow().clone().filter(|_| is_leader));
    problems.extend(image_problem(server, now));
    if is_leader {
        problems.extend(dns::report::problem(&server.dns.status.borrow(), now));
    }
    if is_leader && !view.storage_machines().is_empty() {
        problems.extend(storage_problem(server, now));
    }

    ServerHealth {
        now,
        has_leader: status.leadership.leader.is_some(),
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        out_of_space: server.store.out_of_space_reason().map(String::from),
        disks: Vec::from_iter(disk),
        silent_nodes: silent.cloned().collect(),
        failing_tasks: FailingTask::among("server", &tasks::statuses()),
        busy_processes: Vec::from_iter(measurements.busy.borrow().clone()),
        settings: measurements.settings.borrow().clone(),
        problems,
        failed_orders: measurements
            .failed_orders
            .borrow()
            .iter()
            .take(if is_leader { ENTRIES_MAX } else { 0 })
            .cloned()
            .collect(),
    }
}

fn image_problem(server: &Health, now: Timestamp) -> Option<Problem> {
    let missing = server.health_inputs.own.missing_images.borrow();
    let lasting = missing.iter().filter(|(_, attempts)| **attempts >= IMAGE_ATTEMPTS);
    let images = Some(names(lasting.map(|(image, _)| image.as_str()))).filter(|images| !images.is_empty())?;

    let name = &server.options.name;
    let summary = format!("server {name} lacks images of the registry, and cannot fetch them from another server");
    let next_step = "free space if its disk is full; otherwise push them again, or run `skiff image rm`";
    let problem = Problem::new(Kind::ImagesMissing, Subject::machine(name), Severity::Warning, now, summary, next_step);
    Some(problem.with_evidence([images]))
}

fn storage_problem(server: &Health, now: Timestamp) -> Option<Problem> {
    if let Some(status) = &*server.storage.borrow() {
        return storage::problem(status, now);
    }

    let summary = "the leader has not observed replicated storage yet";
    Some(Problem::new(
        Kind::NotObserved,
        storage::subject(),
        Severity::Unknown,
        now,
        summary,
        "run `skiff storage status`",
    ))
}

//! The problem of a machine on which a process of Skiff is busy without work.

use crate::findings::{Findings, ago};
use crate::observations::Observations;
use jiff::Timestamp;
use skiff_health::process::BusyProcess;
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const EVIDENCE_MAX: usize = 5;

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    let of_servers = seen.server_reports().map(|(name, health)| (name, &health.busy_processes));
    let of_nodes = seen.node_reports().map(|(name, health)| (name, &health.busy_processes));

    let mut by_machine = BTreeMap::<&str, Vec<&BusyProcess>>::new();
    for (machine, processes) in of_servers.chain(of_nodes).filter(|(_, processes)| !processes.is_empty()) {
        by_machine.entry(machine).or_default().extend(processes);
    }

    for (machine, processes) in by_machine {
        findings.add(problem(machine, &processes, seen.now));
    }
}

fn problem(machine: &str, processes: &[&BusyProcess], now: Timestamp) -> Problem {
    let roles: BTreeSet<_> = processes.iter().map(|busy| busy.process.as_str()).collect();
    let verb = if roles.len() == 1 { "process stays" } else { "processes stay" };
    let summary = format!("Skiff's {} {verb} busy without work on {machine}", names(roles.iter().copied()));

    let remedy = match processes.first().map(|busy| (busy.process.as_str(), busy.pid)) {
        // A restarted agent adopts these two.
        Some(("data-plane", pid)) => format!("run `kill {pid}` on {machine}, which restarts its proxy and DNS"),
        Some(("pod-helper", pid)) => format!("delete the pod whose UID `ps {pid}` shows on {machine}"),
        _ => format!("restart Skiff on {machine}, which leaves its pods running"),
    };
    let next_step = format!("save `skiff doctor --bundle FILE` for a bug report; then {remedy}");

    let evidence =
        processes.iter().take(EVIDENCE_MAX).map(|BusyProcess { process, pid, thread, cpu_percent, .. }| {
            format!(
                "{process} (PID {pid}, thread {thread}) uses {cpu_percent} % of a core, more than its work explains"
            )
        });
    let seconds = processes.iter().map(|busy| busy.seconds).max().unwrap_or_default();
    let since = ago(now, Duration::from_secs(seconds));

    Problem::new(Kind::ProcessBusy, Subject::machine(machine), Severity::Warning, since, summary, next_step)
        .with_evidence(evidence)
}

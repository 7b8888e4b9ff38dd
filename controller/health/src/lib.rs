//! Turns the observations of a cluster into its list of problems. [`evaluate`] is the only place that judges health:
//! the commands, the dashboard, alerts and metrics show its result. It reads no clock and does no I/O.
//!
//! Machines are judged first, then what runs on them, so that each problem can name its cause. Tenants decide what
//! the second part costs, so it is a function of its own, [`evaluate_tenants`], and the first never waits for it.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod backends;
pub mod backups;
mod budget;
mod causes;
mod certificates;
mod clear_text;
mod clocks;
mod credentials;
mod cut_off;
mod deploys;
mod disks;
mod entrances;
mod findings;
mod host_ports;
mod jobs;
mod machines;
pub mod network;
pub mod observations;
mod oom;
mod paths;
mod planned;
mod pods;
mod policies;
pub mod probes;
mod processes;
mod proxies;
mod resolvers;
mod risks;
mod schedules;
mod servers;
mod shortages;
mod sites;
pub mod storage;
pub mod tasks;
mod tenants;
#[cfg(test)]
mod tests;
mod workloads;

pub use findings::Memory;
pub use machines::SILENCE;
pub use tenants::TenantHealth;

use findings::Findings;
use machines::Absent;
use observations::Observations;
use skiff_health::{Kind, Problem, Report, Severity, Subject, SubjectKind};

/// Evaluates workloads and sites. It may take long, so [`evaluate`] can use an earlier result.
pub fn evaluate_tenants(seen: &Observations, memory: &Memory) -> TenantHealth {
    let mut findings = Findings::new(seen.now, memory);
    let absent = evaluate_machines(seen, &mut Report::default(), &mut findings);

    TenantHealth::evaluate(seen, &absent, findings)
}

/// Returns the verdict, and the memory for the next evaluation.
pub fn evaluate(seen: &Observations, tenants: &TenantHealth, memory: &Memory) -> (Report, Memory) {
    let mut findings = Findings::new(seen.now, memory);
    let mut report =
        Report { server: seen.server.clone(), now: seen.now, has_quorum: seen.has_quorum(), ..Report::default() };

    evaluate_machines(seen, &mut report, &mut findings);
    certificates::of_cluster(seen, &mut findings);
    credentials::evaluate(seen, &mut findings);

    tenants.add_to(&mut report, &mut findings);
    if seen.are_tenants_outdated {
        findings.add(tenants::outdated(seen));
    }

    for problem in backup_problems(seen).into_iter().chain(task_problems(seen)).chain(seen.planned.problems.clone()) {
        findings.add(problem);
    }

    planned::excuse(seen, &mut findings.problems);
    report.operations.clone_from(&seen.planned.operations);
    report.problems = causes::link(&mut findings);
    (report.with_verdict(), findings.after)
}

fn evaluate_machines<'o>(seen: &'o Observations, report: &mut Report, findings: &mut Findings<'_>) -> Absent<'o> {
    let absent = machines::evaluate(seen, findings);
    shortages::evaluate(seen, &absent, findings);
    disks::evaluate(seen, findings);
    servers::evaluate(seen, &absent, findings);
    report.cut_off = paths::evaluate(seen, &absent, findings);
    network::evaluate(seen, findings);
    clear_text::evaluate(seen, findings);
    clocks::evaluate(seen, findings);
    resolvers::evaluate(seen, findings);
    processes::evaluate(seen, findings);
    proxies::evaluate(seen, findings);
    for problem in seen.server_reports().flat_map(|(_, health)| &health.problems) {
        let problem = disks::subordinate(problem.clone(), findings);
        findings.add(problem);
    }

    absent
}

fn backup_problems(seen: &Observations) -> Vec<Problem> {
    let Some(status) = &seen.backups else {
        let subject = Subject::new(SubjectKind::Backups, "", "");
        let summary = "the state of backups could not be read";
        return vec![Problem::new(
            Kind::NotObserved,
            subject,
            Severity::Unknown,
            seen.now,
            summary,
            "run `skiff backup list`",
        )];
    };
    backups::problems(status)
}

fn task_problems(seen: &Observations) -> impl Iterator<Item = Problem> {
    let of_nodes = seen.node_reports().map(|(name, health)| (name, &health.failing_tasks));
    let machines = seen.server_reports().map(|(name, health)| (name, &health.failing_tasks)).chain(of_nodes);
    machines.flat_map(|(name, failing)| failing.iter().map(|task| tasks::problem(name, task, seen.now)))
}

//! Turns the observations of a cluster into its list of problems. [`evaluate`] is the only place that judges health:
//! the commands, the dashboard, alerts and metrics show its result. It reads no clock and does no I/O.
//!
//! Machines are judged first, then what runs on them, so that each problem can name its cause.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod backends;
pub mod backups;
mod causes;
mod certificates;
mod clocks;
mod cut_off;
mod disks;
mod findings;
mod host_ports;
mod jobs;
mod machines;
pub mod network;
pub mod observations;
mod paths;
mod pods;
mod policies;
mod servers;
mod sites;
pub mod storage;
pub mod tasks;
#[cfg(test)]
mod tests;
mod workloads;

pub use findings::Memory;
pub use machines::SILENCE;

use findings::Findings;
use observations::Observations;
use skiff_health::{Kind, Problem, Report, Severity, Subject, SubjectKind};

/// Returns the verdict, and the memory for the next evaluation.
pub fn evaluate(seen: &Observations, memory: &Memory) -> (Report, Memory) {
    let mut findings = Findings::new(seen.now, memory);
    let mut report =
        Report { server: seen.server.clone(), now: seen.now, has_quorum: seen.has_quorum(), ..Report::default() };

    let absent = machines::evaluate(seen, &mut findings);
    disks::evaluate(seen, &mut findings);
    servers::evaluate(seen, &absent, &mut findings);
    report.cut_off = paths::evaluate(seen, &absent, &mut findings);
    network::evaluate(seen, &mut findings);
    clocks::evaluate(seen, &mut findings);
    for problem in seen.server_reports().flat_map(|(_, health)| &health.problems) {
        findings.add(problem.clone());
    }

    certificates::evaluate(seen, &mut findings);

    let checks = backends::PortChecks::new(seen);
    let backends = backends::resolve(seen, &checks);
    let groups = workloads::groups(seen);
    let host_sites = host_ports::sites(seen, &groups, &checks);
    let pods = pods::PodRules::new(seen, &absent, &backends, host_sites.iter().flat_map(|site| &site.endpoints));
    report.workloads = workloads::evaluate(seen, &pods, &groups, &mut findings);
    let sites = sites::SiteRules { seen, pods: &pods, backends: &backends, groups: &groups };
    sites.evaluate(&host_sites, &mut report, &mut findings);

    jobs::evaluate(seen, &mut findings);
    for problem in backup_problems(seen).into_iter().chain(task_problems(seen)) {
        findings.add(problem);
    }

    report.problems = causes::link(&mut findings);
    (report.with_verdict(), findings.after)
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

//! Turns the problems that maintenance has announced into notices, so that it alerts only when it overruns.

use crate::observations::Observations;
use skiff_health::planned::Planned;
use skiff_health::{Kind, Problem, Severity, Subject};

/// Call it while each problem still names its direct cause.
pub(crate) fn excuse(seen: &Observations, problems: &mut [Problem]) {
    for problem in problems.iter_mut().filter(|problem| is_announced(seen, problem)) {
        problem.severity = Severity::Notice;
        problem.next_step = "wait; this is planned, and alerts if it overruns".into();
        if problem.kind == Kind::MachineLost {
            problem.summary = format!("machine {} is off for maintenance", problem.subject.name);
        }
    }
}

fn is_announced(seen: &Observations, problem: &Problem) -> bool {
    let planned = &seen.planned;

    match problem.kind {
        Kind::WorkloadDown | Kind::WorkloadDegraded => covers(planned, &problem.subject),
        Kind::SiteDown | Kind::SiteDegraded => problem.cause.as_ref().is_some_and(|cause| covers(planned, cause)),
        Kind::StorageDegraded => !seen.view.storage_machines().is_disjoint(&planned.machines),
        Kind::QuorumLost => problem.severity == Severity::Notice,
        kind => kind.is_absence() && covers(planned, &problem.subject),
    }
}

fn covers(planned: &Planned, subject: &Subject) -> bool {
    if subject.is_machine() {
        return planned.machines.contains(&subject.name);
    }
    planned.workloads.contains(&format!("{}/{:?}/{}", subject.namespace, subject.kind, subject.name))
}

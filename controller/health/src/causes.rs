//! Links each problem to the one that explains it, so that a fault is one incident, and sorts the list.

use crate::findings::Findings;
use jiff::SignedDuration;
use skiff_health::{Kind, Problem, Subject, SubjectKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Problems that begin within this time of each other may have one cause, because each is noticed after its own delay.
const TOGETHER: SignedDuration = SignedDuration::from_secs(30);

pub(crate) fn link(findings: &mut Findings<'_>) -> Vec<Problem> {
    let mut problems = findings.problems.clone();
    let subjects: BTreeSet<_> = findings.problems.iter().map(|problem| &problem.subject).collect();
    let quorum = findings.problems.iter().find(|problem| problem.kind == Kind::QuorumLost);

    for problem in &mut problems {
        // Only storage names a cause that may have no problem. Backups name a reason that many volumes share.
        if problem.subject.kind == SubjectKind::Storage {
            problem.cause.take_if(|cause| !subjects.contains(cause));
        }
        if problem.cause.is_none() {
            problem.cause = likely_cause(problem, quorum, findings).filter(|cause| *cause != problem.subject);
        }
    }

    for problem in problems.iter_mut() {
        keep_cause(problem, findings);
    }

    // The cluster and a machine have unrelated problems, so a chain ends there.
    let links =
        problems.iter().filter(|problem| !problem.subject.is_machine() && problem.subject != Subject::cluster());
    let links = links.filter(|problem| problem.kind != Kind::NotBackedUp && problem.kind != Kind::BackupOnSameMachine);
    let links: BTreeMap<_, _> =
        links.filter_map(|problem| Some((problem.subject.clone(), problem.cause.clone()?))).collect();
    let lost_with_quorum: BTreeSet<_> = problems
        .iter()
        .filter(|problem| problem.subject.is_machine() && problem.cause.is_some())
        .map(|problem| problem.subject.clone())
        .collect();

    for cause in problems.iter_mut().filter_map(|problem| problem.cause.as_mut()) {
        let root = std::iter::successors(Some(&*cause), |subject| links.get(*subject)).take(4).last().cloned();
        *cause = root.filter(|root| !lost_with_quorum.contains(root)).unwrap_or_else(Subject::cluster);
    }

    sort(&mut problems);
    problems
}

/// An outage outlasts its cause while pods restart or a copy catches up, and stays part of that incident for a short
/// time.
fn keep_cause(problem: &mut Problem, findings: &mut Findings<'_>) {
    use Kind::{SiteDegraded, SiteDown, StorageDegraded, TaskFailing, WorkloadDegraded, WorkloadDown};

    if ![WorkloadDown, WorkloadDegraded, SiteDown, SiteDegraded, StorageDegraded, TaskFailing].contains(&problem.kind) {
        return;
    }

    let now = findings.now;
    let earlier = findings.before.causes.get(&problem.subject).cloned();
    let earlier = earlier.map(|(cause, seen)| if findings.is_broken(&cause) { (cause, now) } else { (cause, seen) });
    let earlier = earlier.filter(|(_, seen)| now.duration_since(*seen) < TOGETHER);

    let Some((cause, seen)) = problem.cause.clone().map(|cause| (cause, now)).or(earlier) else { return };
    problem.cause = Some(cause.clone());
    findings.after.causes.insert(problem.subject.clone(), (cause, seen));
}

fn likely_cause(problem: &Problem, quorum: Option<&Problem>, findings: &Findings<'_>) -> Option<Subject> {
    let soon_after = problem.since.checked_add(TOGETHER).ok()?;
    let broken_machine = |name: &str| Some(Subject::machine(name)).filter(|machine| findings.is_broken(machine));

    match problem.subject.kind {
        SubjectKind::Machine if matches!(problem.kind, Kind::MachineLost | Kind::ServerDown) => {
            quorum.filter(|quorum| quorum.since <= soon_after).map(|quorum| quorum.subject.clone())
        }
        SubjectKind::Task => {
            let machine = problem.subject.name.split('/').next()?;
            let backups = Subject::new(SubjectKind::Backups, "", machine);
            let is_about_backups = problem.subject.name.ends_with("/backups") && findings.is_troubled(&backups);

            let direct_cause = broken_machine(machine).or(is_about_backups.then_some(backups));
            direct_cause
                .or(quorum.map(|quorum| quorum.subject.clone()))
                .or_else(|| findings.machine_broken_before(soon_after))
        }
        SubjectKind::Backups => {
            broken_machine(&problem.subject.name).or_else(|| first_failing_backups(problem, findings))
        }
        SubjectKind::Storage | SubjectKind::VirtualIp => findings.machine_broken_before(soon_after),
        _ => None,
    }
}

/// The servers share one bucket, so their failing backups belong to the incident of the first one.
fn first_failing_backups(problem: &Problem, findings: &Findings<'_>) -> Option<Subject> {
    let is_of_server =
        |problem: &Problem| problem.kind == Kind::BackupFailing && problem.subject.kind == SubjectKind::Backups;
    let failing = findings.problems.iter().filter(|problem| is_of_server(problem));
    let first = failing.min_by_key(|problem| (problem.since, &problem.subject))?;
    is_of_server(problem).then(|| first.subject.clone())
}

/// The worst incident first, and in each the cause before its consequences.
fn sort(problems: &mut [Problem]) {
    let mut worst = BTreeMap::new();
    for problem in problems.iter() {
        let known = worst.entry(problem.incident().clone()).or_insert(0);
        *known = problem.severity.rank().max(*known);
    }

    problems.sort_by_cached_key(|problem| {
        let incident = problem.incident().clone();
        let within = (problem.cause.is_some(), Reverse(problem.severity.rank()), problem.subject.clone(), problem.kind);
        (Reverse(worst[&incident]), incident, within)
    });
}

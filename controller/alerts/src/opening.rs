//! Opens incidents for the faults that none covers: one for each cause, or a digest where the causes are many, or
//! are machines that failed together.

use crate::hold::Ages;
use crate::ledger::{Incident, Ledger};
use crate::limit::{self, TENANTS};
use crate::topic::{self, Fault};
use jiff::SignedDuration;
use skiff_health::{Report, Severity, Subject, SubjectKind};
use skiff_routes::alerts::{Message, Status};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// More causes at once share one message.
const SEPARATE_MAX: usize = 3;
/// So many causes in a namespace are a storm.
pub const STORM_CAUSES: usize = 20;
pub const MEMBERS_MAX: usize = 500;
/// An incident that starts so soon after the end of one with the same cause is a recurrence.
pub const RECURRENCE_WINDOW: SignedDuration = SignedDuration::from_hours(1);

/// The faults of one future incident.
struct Group<'f> {
    faults: Vec<&'f Fault<'f>>,
    scope: &'f str,
    is_digest: bool,
    is_storm: bool,
}

pub fn open<'f>(
    ledger: &mut Ledger,
    report: &Report,
    ages: &Ages,
    faults: &[&'f Fault<'f>],
    receivers: &BTreeSet<String>,
) {
    let mut by_scope = BTreeMap::<&str, BTreeMap<&Subject, Vec<&Fault<'_>>>>::new();
    for &fault in faults {
        let causes = by_scope.entry(&fault.root_subject.namespace).or_default();
        causes.entry(fault.root_subject).or_default().push(fault);
    }

    let mut of_tenants = Vec::new();
    for (scope, causes) in by_scope {
        let is_storm = !scope.is_empty() && causes.len() >= STORM_CAUSES;
        let groups = causes.into_values().map(|faults| Group { faults, scope, is_digest: false, is_storm });
        let groups = select(groups.collect(), scope, limit::available(ledger, scope, report.now), ages);

        if scope.is_empty() {
            for group in groups {
                announce(ledger, report, group, receivers);
            }
        } else {
            of_tenants.extend(groups);
        }
    }

    // Storms stay apart, since each covers one namespace.
    let (storms, others): (Vec<_>, Vec<_>) = of_tenants.into_iter().partition(|group| group.is_storm);
    for group in select(others, TENANTS, limit::available(ledger, TENANTS, report.now), ages).into_iter().chain(storms)
    {
        if limit::available(ledger, TENANTS, report.now) > 0 {
            announce(ledger, report, group, receivers);
        }
    }
}

/// The groups that are due, as at most `available` groups.
fn select<'f>(mut groups: Vec<Group<'f>>, scope: &'f str, available: usize, ages: &Ages) -> Vec<Group<'f>> {
    let is_due = |group: &Group<'_>| group.faults.iter().any(|fault| ages.of(fault).is_due());
    if available == 0 || !groups.iter().any(is_due) {
        return Vec::new();
    }

    let is_storm = groups.iter().any(|group| group.is_storm);
    groups.retain(|group| is_storm || group.faults.iter().any(|fault| ages.of(fault).is_nearly_due()));
    if groups.len() <= SEPARATE_MAX.min(available) {
        let mut groups = join_machines(groups);
        groups.retain(is_due);
        return groups;
    }

    let faults = groups.into_iter().flat_map(|group| group.faults).collect();
    vec![Group { faults, scope, is_digest: true, is_storm }]
}

/// Machines that fail within seconds of each other share a cause that Skiff cannot see, such as their power.
fn join_machines(groups: Vec<Group<'_>>) -> Vec<Group<'_>> {
    let is_outage =
        |fault: &&Fault<'_>| fault.root_subject.is_machine() && fault.root == topic::availability(fault.root_subject);
    let (mut machines, others): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| group.faults.iter().any(is_outage));

    if machines.len() > 1 {
        let faults = machines.into_iter().flat_map(|group| group.faults).collect();
        machines = vec![Group { faults, scope: "", is_digest: true, is_storm: false }];
    }
    machines.into_iter().chain(others).collect()
}

/// Causes first, and the most severe of them.
pub fn sort(faults: &mut [&Fault<'_>]) {
    faults.sort_by_key(|fault| (fault.topic != fault.root, Reverse(fault.problem.severity)));
}

/// The key under which an incident's end is remembered.
pub fn ending_key(cause: Option<&String>, scope: &str) -> String {
    cause.cloned().unwrap_or_else(|| format!("digest/{scope}"))
}

fn announce(ledger: &mut Ledger, report: &Report, mut group: Group<'_>, receivers: &BTreeSet<String>) {
    sort(&mut group.faults);
    let Some(first) = group.faults.first() else { return };

    // An outage can outlast a fault that was too short for a message. The message then names the outage, so the end of
    // that fault must not resolve it. Backups differ: their shared reason never has a problem of its own.
    let is_orphan = first.topic != first.root && first.root_subject.kind != SubjectKind::Backups;
    let (root, subject) =
        if is_orphan { (&first.topic, &first.problem.subject) } else { (&first.root, first.root_subject) };
    let cause = (!group.is_digest).then(|| root.clone());

    let mut members = BTreeMap::from([(root.clone(), Severity::Warning)]);
    for fault in group.faults.iter().take(MEMBERS_MAX) {
        let severity = members.entry(fault.topic.clone()).or_insert(Severity::Warning);
        *severity = fault.problem.severity.max(*severity);
    }

    let ending = ledger.endings.get(&ending_key(cause.as_ref(), group.scope));
    let ending = ending.filter(|ending| report.now.duration_since(ending.time).abs() < RECURRENCE_WINDOW);
    let recurrence = ending.map_or(0, |ending| ending.recurrence + 1);

    let mut message = Message {
        id: String::new(),
        incident: cause.clone().unwrap_or_else(|| format!("digest/{}-{}", ledger.sequence + 1, report.server)),
        status: Status::Firing,
        is_worse: false,
        severity: group.faults.iter().map(|fault| fault.problem.severity).max().unwrap_or(Severity::Warning),
        subject: subject.clone(),
        kind: first.problem.kind,
        problems: Vec::new(),
        omitted: 0,
        remaining: 0,
        server: report.server.clone(),
        has_quorum: report.has_quorum,
        time: report.now,
    };
    message.set_problems(group.faults.iter().map(|fault| fault.problem));
    charge(ledger, report, &group);
    ledger.enqueue(message.clone(), receivers);

    let scope = group.scope.to_owned();
    let receivers = receivers.clone();
    let incident = Incident { cause, scope, is_storm: group.is_storm, members, recurrence, message, receivers };
    ledger.incidents.insert(incident.message.incident.clone(), incident);
}

fn charge(ledger: &mut Ledger, report: &Report, group: &Group<'_>) {
    let mut scopes: BTreeSet<_> = group.faults.iter().map(|fault| fault.root_subject.namespace.as_str()).collect();
    if !group.scope.is_empty() {
        scopes.insert(TENANTS);
    }

    for scope in scopes {
        limit::charge(ledger, scope, report.now);
    }
}

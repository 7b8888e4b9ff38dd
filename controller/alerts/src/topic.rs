//! Names the faults in a report, and follows each problem's chain of causes to its root.
//!
//! A fault changes its kind while it lasts: a workload is degraded, and then down. A subject can also have unrelated
//! faults: a disk that has been filling for days must not hide the loss of its machine. So incidents are about
//! *topics*, each a subject with a family of kinds, such as `Machine a/availability`.

use skiff_health::{Kind, Problem, Report, Severity, SiteState, Subject, SubjectKind};
use std::collections::{BTreeMap, BTreeSet};

pub type Topic = String;

const AVAILABILITY: &str = "availability";
const QUORUM: &str = "quorum";
/// Ends a cycle of causes.
const CAUSES_MAX: usize = 4;

fn family(kind: Kind) -> &'static str {
    match kind {
        Kind::QuorumLost => QUORUM,
        Kind::DiskFull | Kind::DiskFilling | Kind::VolumeFull | Kind::VolumeFilling => "capacity",
        Kind::NodePressure => "pressure",
        Kind::CpuSaturated => "load",
        Kind::DiskBusy => "disk-time",
        Kind::ProcessLimit => "processes",
        Kind::BackupFailing | Kind::BackupOverdue => "backups",
        Kind::BackupDamaged => "damage",
        Kind::BackupOnSameMachine | Kind::NotBackedUp => "coverage",
        Kind::StoreFull => "store",
        Kind::ImagesMissing => "images",
        Kind::HostFault | Kind::IngressPortTaken | Kind::FirewallBypassed => "host",
        Kind::PortUnreachable => "ports",
        Kind::OutsiderDropped => "outsiders",
        Kind::BeyondCredential => "credential",
        Kind::Unencrypted => "encryption",
        Kind::ClockSkew => "clock",
        Kind::SettingsDiffer => "settings",
        Kind::VirtualIpFailing => "virtual-ip",
        Kind::DnsFailing => "dns",
        Kind::CertificateExpiring => "certificate",
        Kind::TaskFailing => "tasks",
        Kind::ProcessBusy => "cpu",
        Kind::ProxyFull => "connections",
        Kind::RebootStopped | Kind::RebootSkipped => "reboot",
        _ => AVAILABILITY,
    }
}

fn topic(subject: &Subject, family: &str) -> Topic {
    format!("{subject}/{family}")
}

pub fn of(problem: &Problem) -> Topic {
    topic(&problem.subject, family(problem.kind))
}

pub fn availability(subject: &Subject) -> Topic {
    topic(subject, AVAILABILITY)
}

/// A problem that needs a person.
pub struct Fault<'r> {
    pub problem: &'r Problem,
    pub topic: Topic,
    /// The last in the chain of causes, which is the problem's own if it has none.
    pub root: Topic,
    pub root_subject: &'r Subject,
}

/// The faults of a report, in its order.
pub fn faults(report: &Report) -> Vec<Fault<'_>> {
    let rank = |problem: &Problem| (family(problem.kind) == AVAILABILITY, problem.severity.needs_a_person());
    let mut by_subject = BTreeMap::<&Subject, &Problem>::new();
    for problem in report.problems.iter().filter(|problem| problem.severity != Severity::Unknown) {
        let best = by_subject.entry(&problem.subject).or_insert(problem);
        if rank(problem) > rank(best) {
            *best = problem;
        }
    }

    // Without a quorum, Skiff repairs nothing, and the first step is the same for every fault.
    let urgent = report.problems.iter().filter(|problem| problem.severity.needs_a_person());
    let lost_quorum = urgent.clone().find(|problem| problem.kind == Kind::QuorumLost);

    let faults = urgent.map(|problem| {
        let (root_subject, family) =
            lost_quorum.map_or_else(|| root(problem, &by_subject), |lost| (&lost.subject, QUORUM));
        Fault { problem, topic: of(problem), root: topic(root_subject, family), root_subject }
    });
    faults.collect()
}

fn root<'r>(mut problem: &'r Problem, by_subject: &BTreeMap<&Subject, &'r Problem>) -> (&'r Subject, &'static str) {
    for _ in 0..CAUSES_MAX {
        let cause = problem.incident();
        if *cause == problem.subject {
            break;
        }

        let Some(next) = by_subject.get(cause) else { return (cause, AVAILABILITY) };
        problem = next;
    }
    (&problem.subject, family(problem.kind))
}

/// The topics that a report does not show to be healthy.
pub struct Unsettled {
    topics: BTreeSet<Topic>,
    unknown_subjects: BTreeSet<String>,
    /// The topics that are known although something else about their subject is not.
    observed: BTreeSet<Topic>,
    /// The namespaces whose objects were not all evaluated. The empty name stands for every namespace.
    incomplete: BTreeSet<String>,
}

impl Unsettled {
    pub fn new(report: &Report, faults: &[Fault<'_>]) -> Unsettled {
        // A workload that is starting again has not recovered yet.
        let is_starting = |problem: &&Problem| {
            problem.severity == Severity::Notice
                && !problem.subject.namespace.is_empty()
                && family(problem.kind) == AVAILABILITY
        };
        let starting = report.problems.iter().filter(is_starting).map(of);
        // Pods of an unknown state cause no problem, and do not count as serving.
        let short = report.workloads.iter().filter(|workload| workload.serving < workload.desired);
        let short = short.map(|workload| availability(&workload.subject));
        let faulty = faults.iter().flat_map(|fault| [fault.topic.clone(), fault.root.clone()]);

        let problems = report.problems.iter().filter(|problem| problem.severity == Severity::Unknown);
        let incomplete = problems.clone().map(|problem| &problem.subject);
        let incomplete = incomplete.filter(|subject| matches!(subject.kind, SubjectKind::Cluster | SubjectKind::Site));
        let sites = report.sites.iter().filter(|site| site.state == SiteState::Unknown);
        let unknown = problems.map(|problem| &problem.subject).chain(sites.map(|site| &site.subject));

        Unsettled {
            topics: faulty.chain(starting).chain(short).collect(),
            unknown_subjects: unknown.map(Subject::to_string).collect(),
            observed: BTreeSet::new(),
            incomplete: incomplete.map(|subject| subject.namespace.clone()).collect(),
        }
    }

    /// A lost machine has returned once it sends heartbeats, even without a report. COMPAT(0.3): those send none.
    pub fn trust_heartbeats<'p>(&mut self, announced: impl Iterator<Item = &'p Problem>) {
        let lost = announced.filter(|problem| problem.kind == Kind::MachineLost);
        self.observed.extend(lost.map(of));
    }

    /// Whether the report would list the faults of an incident with this scope.
    pub fn is_observed(&self, scope: &str) -> bool {
        scope.is_empty() || !(self.incomplete.contains("") || self.incomplete.contains(scope))
    }

    pub fn contains(&self, topic: &str) -> bool {
        let subject = topic.rsplit_once('/').map_or(topic, |(subject, _)| subject);
        self.topics.contains(topic) || (self.unknown_subjects.contains(subject) && !self.observed.contains(topic))
    }
}

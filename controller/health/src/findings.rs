//! The problems of one evaluation, and what an evaluation remembers for the next.

use jiff::{SignedDuration, Timestamp};
use skiff_health::{Kind, Problem, Severity, Subject};
use std::collections::{BTreeMap, BTreeSet};

/// Replaces evidence that names a pod.
pub(crate) const REDACTED: &str = "an administrator can see which pod has caused it";

/// A lost machine's pods are evicted within this time. What fails later has another cause.
const AFTERMATH: SignedDuration = SignedDuration::from_mins(8);

/// A server holds this in memory only. After a restart, start times come from the objects where these have one.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub(crate) since: BTreeMap<(Kind, Subject), Timestamp>,
    /// The cause of each subject's outage, and when that cause last had a problem of its own.
    pub(crate) causes: BTreeMap<Subject, (Subject, Timestamp)>,
    /// The workloads and sites that have served, whose users therefore notice an outage.
    pub(crate) has_served: BTreeSet<Subject>,
    /// The UIDs of the young pods that have served, and so are no longer starting.
    pub(crate) started_pods: BTreeSet<String>,
    /// The resourceVersion of the lock of each project that is being deployed, and when it was first seen.
    pub(crate) project_locks: BTreeMap<Subject, (String, Timestamp)>,
    /// By the UID of the pod.
    pub(crate) oom_kills: BTreeMap<String, Kills>,
    /// By CronJob.
    pub(crate) schedules: BTreeMap<Subject, KnownSchedule>,
    /// The nodes whose condition `PodsUnreachable` differs from the verdict: whether they have it, and since when.
    pub(crate) changing_marks: BTreeMap<String, (bool, Timestamp)>,
}

/// A pod's status has only its last OOM kill, so the server remembers the one before.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kills {
    pub previous: Option<Timestamp>,
    pub last: Timestamp,
}

/// Missed runs count from the last change of a schedule, which the CronJob itself does not record.
#[derive(Clone, Debug)]
pub(crate) struct KnownSchedule {
    /// `None` while it is suspended.
    pub text: Option<String>,
    pub changed_at: Option<Timestamp>,
}

pub(crate) struct Findings<'m> {
    pub now: Timestamp,
    pub before: &'m Memory,
    pub after: Memory,
    pub problems: Vec<Problem>,
    /// The worst problem of each subject that needs a person, and its start.
    troubled: BTreeMap<Subject, (Severity, Timestamp)>,
}

impl<'m> Findings<'m> {
    pub fn new(now: Timestamp, before: &'m Memory) -> Findings<'m> {
        Findings { now, before, after: Memory::default(), problems: Vec::new(), troubled: BTreeMap::new() }
    }

    /// Adds a problem. If an earlier evaluation found it too, it has lasted since then.
    pub fn add(&mut self, mut problem: Problem) {
        let key = (problem.kind, problem.subject.clone());
        if self.after.since.contains_key(&key) {
            return;
        }

        problem.since = self.before.since.get(&key).map_or(problem.since, |known| problem.since.min(*known));
        problem.since = problem.since.min(self.now);
        self.after.since.insert(key, problem.since);

        if problem.severity.needs_a_person() {
            let worst = self.troubled.entry(problem.subject.clone()).or_insert((problem.severity, problem.since));
            *worst = (worst.0.max(problem.severity), worst.1.min(problem.since));
        }
        self.problems.push(problem);
    }

    /// For how long earlier evaluations have found a problem of one of these kinds.
    pub fn age(&self, kinds: &[Kind], subject: &Subject) -> SignedDuration {
        let since = kinds.iter().filter_map(|kind| self.before.since.get(&(*kind, subject.clone()))).min();
        since.map_or(SignedDuration::ZERO, |since| self.now.duration_since(*since))
    }

    /// Whether the subject has a critical problem, which can explain those of others.
    pub fn is_broken(&self, subject: &Subject) -> bool {
        self.troubled.get(subject).is_some_and(|(severity, _)| *severity == Severity::Critical)
    }

    pub fn is_troubled(&self, subject: &Subject) -> bool {
        self.troubled.contains_key(subject)
    }

    /// The machine whose critical problem began last, if that was shortly before `time`.
    pub fn machine_broken_before(&self, time: Timestamp) -> Option<Subject> {
        let machines = self.troubled.range(Subject::machine("")..).take_while(|(subject, _)| subject.is_machine());
        let broken = machines.filter(|(_, (severity, since))| {
            *severity == Severity::Critical && *since <= time && time.duration_since(*since) < AFTERMATH
        });
        broken.max_by_key(|(_, (_, since))| *since).map(|(subject, _)| subject.clone())
    }

    /// Records whether a subject serves now, and returns whether it ever has.
    pub fn note_serving(&mut self, subject: &Subject, is_serving: bool) -> bool {
        let has_served = is_serving || self.before.has_served.contains(subject);
        if has_served {
            self.after.has_served.insert(subject.clone());
        }
        has_served
    }
}

/// The time that lies `duration` before `now`.
pub(crate) fn ago(now: Timestamp, duration: std::time::Duration) -> Timestamp {
    now.checked_sub(duration).unwrap_or(now)
}

//! Job invariants: each finished pod is counted exactly once despite crashes, parallelism is respected, and every Job
//! finishes.

use super::accessors::{controller, is_active, uid};
use super::{COUNTED, ENDS, FORBIDDEN, INDEXES, NEEDED, PLAN_MS, RUNS, Violation};
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use skiff_view::{Change, Identity, Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};

/// The finalizer that holds a pod until its Job has counted it.
const TRACKING: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";

#[derive(Default)]
pub struct Jobs {
    /// By Job UID.
    ledgers: BTreeMap<String, Ledger>,
}

/// The actual outcomes of a Job's pods, independent of its status.
#[derive(Default)]
struct Ledger {
    /// UIDs of all finished or deleted pods, and of those that succeeded.
    ended: BTreeSet<String>,
    succeeded: BTreeSet<String>,
    /// UIDs of pods that finished before any deletion request, by outcome. These must be counted.
    must_count_succeeded: BTreeSet<String>,
    must_count_failed: BTreeSet<String>,
    /// The succeeded indexes of an Indexed Job.
    indexes: BTreeSet<String>,
    /// The last reported success and failure counts.
    reported: (i32, i32),
    size: Size,
}

/// A Job's allowed parallelism. In-flight plans may still use the previous value.
#[derive(Default)]
struct Size {
    now: usize,
    before: usize,
    since_ms: i64,
}

impl Size {
    fn max(&self, now_ms: i64) -> usize {
        if now_ms - self.since_ms > PLAN_MS { self.now } else { self.now.max(self.before) }
    }

    fn set(&mut self, wanted: usize, now_ms: i64) {
        if wanted != self.now {
            *self = Size { before: self.max(now_ms), now: wanted, since_ms: now_ms };
        }
    }
}

fn has(status: Option<&JobStatus>, condition: &str) -> bool {
    let conditions = status.and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|entry| entry.type_ == condition && entry.status == "True")
}

fn is_finished(job: &Job) -> bool {
    ["Complete", "Failed"].iter().any(|condition| has(job.status.as_ref(), condition))
}

fn is_suspended(job: &Job) -> bool {
    job.spec.as_ref().and_then(|spec| spec.suspend) == Some(true)
}

/// Whether failure counting is deferred. With per-index backoff, the failed pod holds the count until its replacement
/// exists, and a suspended Job creates none.
fn is_counted_later(job: &Job) -> bool {
    is_suspended(job)
        && !is_finished(job)
        && job.spec.as_ref().is_some_and(|spec| spec.backoff_limit_per_index.is_some())
}

fn count(number: Option<i32>) -> usize {
    usize::try_from(number.unwrap_or(0)).unwrap_or(0)
}

/// A Job's pods, including terminating ones.
fn pods<'v>(view: &'v View, job: &'v str, namespace: &'v str) -> impl Iterator<Item = &'v Pod> {
    view.pods.namespace(namespace).map(|(_, pod)| &**pod).filter(move |pod| controller(&pod.identity) == Some(job))
}

impl Ledger {
    fn pod(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        let Some(uid) = new.or(old).map(|pod| pod.identity.uid.clone()) else { return };
        if new.is_none_or(|pod| !is_active(pod)) {
            self.ended.insert(uid.clone());
        }
        let Some(new) = new.filter(|pod| pod.is_finished() && old.is_none_or(|old| !old.is_finished())) else { return };
        let is_success = &*new.phase == "Succeeded";
        if is_success {
            self.succeeded.insert(uid.clone());
        }
        match (new.is_deleting(), is_success) {
            (true, _) => {}
            (false, true) => {
                self.indexes.extend(new.labels.get(INDEX).cloned());
                self.must_count_succeeded.insert(uid);
            }
            (false, false) => drop(self.must_count_failed.insert(uid)),
        }
    }

    /// No pod is counted twice, and counts never decrease.
    fn counts(&mut self, key: &Key, status: &JobStatus) -> Result<(), Violation> {
        let reported = (status.succeeded.unwrap_or(0), status.failed.unwrap_or(0));
        if reported.0 < self.reported.0 || reported.1 < self.reported.1 {
            return Err(Violation::new(
                COUNTED,
                format!("{key} reported {:?} earlier, and now {reported:?}", self.reported),
            ));
        }
        self.reported = reported;

        let listed = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let number = |uids: &Option<Vec<String>>| uids.as_ref().map_or(0, Vec::len);
        let succeeded = count(status.succeeded) + number(&listed.succeeded);
        let total = succeeded + count(status.failed) + number(&listed.failed);
        if succeeded > self.succeeded.len() || total > self.ended.len() {
            let detail = format!("{key} counts {succeeded} successes among {total} pods");
            let actual = format!("{} have succeeded, {} have ended", self.succeeded.len(), self.ended.len());
            return Err(Violation::new(COUNTED, format!("{detail}; {actual}")));
        }
        Ok(())
    }
}

impl Jobs {
    pub fn pod(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        let old = before.pods.get(&change.key);
        let new = after.pods.get(&change.key);
        let owner = new.or(old).and_then(|pod| pod.identity.controller()).filter(|owner| owner.kind == "Job");
        let Some(owner) = owner else { return Ok(()) };
        let ledger = self.ledgers.entry(owner.uid.clone()).or_default();
        ledger.pod(old.map(|pod| &**pod), new.map(|pod| &**pod));
        match (old, new) {
            (None, Some(pod)) => {
                let job = after.jobs.get(&Key::new(&change.key.namespace, &owner.name)).map(|job| job.read());
                let job = job.filter(|job| uid(&job.metadata) == owner.uid);
                job.map_or(Ok(()), |job| ledger.check_created(after, &job, pod, now_ms))
            }
            _ => Ok(()),
        }
    }

    pub fn job(&mut self, before: &View, after: &View, key: &Key, now_ms: i64) -> Result<(), Violation> {
        let Some(job) = after.jobs.get(key).map(|job| job.read()) else { return Ok(()) };
        let old = before.jobs.get(key).map(|job| job.read());
        if old.is_none() {
            runs_alone(before, after, key, &job)?;
        }

        let ledger = self.ledgers.entry(uid(&job.metadata).to_owned()).or_default();
        let parallelism = count(job.spec.as_ref().and_then(|spec| spec.parallelism));
        ledger.size.set(if is_suspended(&job) || is_finished(&job) { 0 } else { parallelism }, now_ms);

        if is_finished(&job) && old.is_some_and(|old| !is_finished(&old)) {
            let left = pods(after, uid(&job.metadata), &key.namespace).find(|pod| !pod.is_finished());
            if let Some(left) = left {
                return Err(Violation::new(ENDS, format!("{key} is over, {} still runs", left.identity.key.name)));
            }
        }
        job.status.as_ref().map_or(Ok(()), |status| ledger.counts(key, status))
    }

    /// In steady state, every runnable Job has finished and counted all its pods.
    pub fn at_rest(&self, view: &View) -> Result<(), Violation> {
        for (key, job) in view.jobs.iter() {
            let job = job.read();
            let none = Ledger::default();
            self.ledgers.get(uid(&job.metadata)).unwrap_or(&none).at_rest(view, key, &job)?;
        }
        let waits = |pod: &Pod| {
            let job = pod.identity.controller().map(|job| Key::new(&pod.identity.key.namespace, &job.name));
            job.and_then(|job| view.jobs.get(&job)).is_some_and(|job| is_counted_later(&job.read()))
        };
        let is_held = |pod: &Pod| {
            let is_held = pod.identity.finalizers.iter().any(|finalizer| finalizer == TRACKING);
            is_held && pod.is_finished() && !waits(pod)
        };
        match view.pods.iter().find(|(_, pod)| is_held(pod)) {
            Some((key, _)) => Err(Violation::new(COUNTED, format!("{key} has ended, and waits to be counted"))),
            None => view.cron_jobs.iter().try_for_each(|(key, cron)| history(view, key, uid(&cron.metadata))),
        }
    }
}

impl Ledger {
    /// Checks that a new pod was needed and that its index is unique.
    fn check_created(&self, view: &View, job: &Job, pod: &Pod, now_ms: i64) -> Result<(), Violation> {
        let key = &pod.identity.key;
        let spec = job.spec.clone().unwrap_or_default();
        // With `podReplacementPolicy: Failed`, a terminating pod counts until it has finished.
        let waits = spec.pod_replacement_policy.as_deref() == Some("Failed");
        let never_ran =
            |pod: &Pod| pod.node.is_none() || pod.deletion_grace_seconds == Some(0) && &*pod.phase == "Pending";
        let counts = |pod: &&Pod| !pod.is_finished() && (!pod.is_deleting() || waits && !never_ran(pod));
        let running = || pods(view, uid(&job.metadata), &key.namespace).filter(counts);

        let max = self.size.max(now_ms);
        if running().count() > max {
            return Err(Violation::new(NEEDED, format!("{key} is one of {}, {max} may run", running().count())));
        }

        let Some(index) = pod.labels.get(INDEX) else {
            let left =
                spec.completions.map(|wanted| count(Some(wanted)).saturating_sub(self.must_count_succeeded.len()));
            return match left.filter(|left| running().count() > *left) {
                Some(left) => {
                    Err(Violation::new(NEEDED, format!("{key} is one of {}, {left} are left", running().count())))
                }
                None => Ok(()),
            };
        };

        let other =
            running().find(|other| other.identity.uid != pod.identity.uid && other.labels.get(INDEX) == Some(index));
        match other {
            Some(other) => Err(Violation::new(INDEXES, format!("{key} has the index of {}", other.identity.key.name))),
            None => Ok(()),
        }
    }

    fn at_rest(&self, view: &View, key: &Key, job: &Job) -> Result<(), Violation> {
        let spec = job.spec.clone().unwrap_or_default();
        let status = job.status.clone().unwrap_or_default();
        let running = pods(view, uid(&job.metadata), &key.namespace).filter(|pod| is_active(pod)).count();
        if running > 0 || !is_finished(job) && !is_suspended(job) {
            return Err(Violation::new(ENDS, format!("{key} has {running} running pods, but reports {status:?}")));
        }
        if is_finished(job) && spec.ttl_seconds_after_finished.is_some() {
            return Err(Violation::new(ENDS, format!("{key} is over, and was to go then")));
        }

        let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
        let succeeded = count(status.succeeded);
        let failed = count(status.failed);
        let must_count_succeeded = if is_indexed { self.indexes.len() } else { self.must_count_succeeded.len() };

        // A pod failure policy may ignore some failures.
        let must_count_failed =
            if spec.pod_failure_policy.is_some() || is_counted_later(job) { 0 } else { self.must_count_failed.len() };

        let is_complete = has(job.status.as_ref(), "Complete");
        let wanted = spec.completions.filter(|_| is_complete).map_or(succeeded, |wanted| count(Some(wanted)));
        if succeeded < must_count_succeeded || failed < must_count_failed || succeeded != wanted {
            let detail = format!("{key} counts {succeeded} successes of {wanted}, {failed} failures");
            return Err(Violation::new(
                COUNTED,
                format!("{detail}; there were {must_count_succeeded} and {must_count_failed}"),
            ));
        }
        Ok(())
    }
}

fn cron_of(job: &Identity) -> Option<&str> {
    job.controller().filter(|owner| owner.kind == "CronJob").map(|owner| owner.uid.as_str())
}

/// The Jobs of a CronJob.
fn runs<'v>(view: &'v View, cron: &'v str, namespace: &'v str) -> impl Iterator<Item = (&'v Key, Job)> {
    let is_owned = move |job: &Job| {
        let mut owners = job.metadata.owner_references.iter().flatten();
        owners.any(|owner| owner.uid == cron)
    };
    view.jobs.namespace(namespace).map(|(key, job)| (key, job.read())).filter(move |(_, job)| is_owned(job))
}

/// A CronJob with `Forbid` never has two concurrent Jobs.
fn runs_alone(before: &View, after: &View, key: &Key, job: &Job) -> Result<(), Violation> {
    let Some(cron) = after.identity(uid(&job.metadata)).and_then(|job| cron_of(job)) else { return Ok(()) };
    let found = after.cron_jobs.namespace(&key.namespace).find(|(_, cron_job)| uid(&cron_job.metadata) == cron);
    let forbids = found.is_some_and(|(_, cron_job)| cron_job.spec.concurrency_policy.as_deref() == Some("Forbid"));
    let other = runs(before, cron, &key.namespace).find(|(_, job)| !is_finished(job)).filter(|_| forbids);
    other.map_or(Ok(()), |(other, _)| Err(Violation::new(FORBIDDEN, format!("{key} starts while {other} runs"))))
}

/// One finished Job of each outcome is retained.
fn history(view: &View, key: &Key, cron: &str) -> Result<(), Violation> {
    for outcome in ["Complete", "Failed"] {
        let retained = runs(view, cron, &key.namespace).filter(|(_, job)| has(job.status.as_ref(), outcome)).count();
        if retained > 1 {
            return Err(Violation::new(RUNS, format!("{key} retains {retained} Jobs that are {outcome}")));
        }
    }
    Ok(())
}

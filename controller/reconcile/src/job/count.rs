//! Exactly-once counting of a Job's terminated pods.
//!
//! A finalizer retains each pod until it is recorded in the status. The writes happen in this order, and a crash after
//! any of them is safe:
//!
//! 1. The pod terminates. Its UID is added to `status.uncountedTerminatedPods`, or for a success in an Indexed Job its
//!    index is added to `completedIndexes`.
//! 2. Once that is stored, the finalizer is removed.
//! 3. Once the finalizer or the pod is gone, one write removes the UID from the list and increments the counter.

use super::conditions::is_decided;
use super::indexes::Indexes;
use super::policy::{FailureAction, failure_action};
use super::{JobState, TRACKING, index_of};
use crate::action::{Action, Plan};
use crate::parent::BURST;
use k8s_openapi::api::batch::v1::UncountedTerminatedPods;
use skiff_json::json;
use skiff_types::bug;
use skiff_view::{Key, Pod, Resource};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The counts of a Job's terminated pods.
#[derive(Debug, Default)]
pub struct Tally {
    /// Pods whose finalizer has been removed.
    pub succeeded: i32,
    pub failed: i32,
    /// Pods that are listed but not yet counted.
    pub uncounted: UncountedTerminatedPods,
    pub completed: Indexes,
    /// Used with `backoffLimitPerIndex`.
    pub failed_indexes: Indexes,
    /// Failed pods by index that are not counted until their replacements exist.
    pub held: BTreeMap<i32, Arc<Pod>>,
    /// Set if one pod's failure fails the Job, with the message.
    pub fatal: Option<String>,
    /// More pods have terminated than one plan records.
    pub is_partial: bool,
}

/// Removes the tracking finalizer, or returns None if the pod has none.
pub fn release(pod: &Pod) -> Option<Action> {
    let identity = &pod.identity;
    let others: Vec<_> = identity.finalizers.iter().filter(|finalizer| *finalizer != TRACKING).collect();
    let is_tracked = others.len() < identity.finalizers.len();
    let meta = json!({"uid": identity.uid, "resourceVersion": identity.resource_version, "finalizers": others});
    is_tracked.then(|| Action::Patch {
        resource: Resource::clone(&identity.resource),
        key: Key::clone(&identity.key),
        subresource: None,
        patch: json!({"metadata": meta}),
    })
}

fn is_tracked(pod: &Pod) -> bool {
    pod.identity.finalizers.iter().any(|finalizer| finalizer == TRACKING)
}

/// Whether a deleted pod may still be running. That excludes unscheduled pods and pods that their node released before
/// they started, which never get a final status. A zero grace period alone does not prove that a pod has stopped.
pub fn is_terminating(pod: &Pod) -> bool {
    let never_ran = pod.node.is_none() || pod.deletion_grace_seconds == Some(0) && &*pod.phase == "Pending";
    pod.is_deleting() && !pod.is_finished() && !never_ran
}

/// The failure count of a pod's index, including this pod.
pub fn failures(job: &JobState<'_>, pod: &Pod) -> i32 {
    pod.failures_before.saturating_add(i32::from(!matches!(failure_action(job, pod), FailureAction::Ignored)))
}

impl Tally {
    /// Counts the pods, and releases those already recorded in the status.
    pub fn of(job: &JobState<'_>, plan: &mut Plan) -> Tally {
        let status = &job.status;
        let read = |text: &Option<String>| Indexes::parse(text.as_deref().unwrap_or_default(), job.completions());
        let mut tally = Tally {
            succeeded: status.succeeded.unwrap_or(0),
            failed: status.failed.unwrap_or(0),
            completed: read(&status.completed_indexes),
            failed_indexes: read(&status.failed_indexes),
            ..Default::default()
        };

        let listed = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let tracked: BTreeMap<&str, &Arc<Pod>> =
            job.pods.iter().filter(|pod| is_tracked(pod)).map(|pod| (pod.identity.uid.as_str(), pod)).collect();
        let mut settle = |uids: &Option<Vec<String>>, counter: &mut i32| {
            let (unreleased, counted): (Vec<_>, Vec<_>) =
                uids.iter().flatten().cloned().partition(|uid| tracked.contains_key(&**uid));
            *counter = counter.saturating_add(i32::try_from(counted.len()).unwrap_or(i32::MAX));
            plan.actions.extend(unreleased.iter().filter_map(|uid| release(tracked.get(&**uid)?)));
            Some(unreleased).filter(|unreleased| !unreleased.is_empty())
        };
        tally.uncounted.succeeded = settle(&listed.succeeded, &mut tally.succeeded);
        tally.uncounted.failed = settle(&listed.failed, &mut tally.failed);

        let listed_uids: BTreeSet<&String> = listed.succeeded.iter().chain(&listed.failed).flatten().collect();
        let is_new = |pod: &&Arc<Pod>| !listed_uids.contains(&pod.identity.uid) || bug!("pods_counted_twice");
        let mut budget = BURST;
        for pod in tracked.into_values().filter(is_new) {
            tally.is_partial = budget == 0;
            if tally.is_partial {
                break;
            }
            let is_recorded = tally.record(job, pod, plan);
            budget -= usize::from(is_recorded);
        }

        if job.is_indexed() {
            tally.succeeded = tally.completed.len();
        }
        tally
    }

    /// Records a pod that is not in the status yet. Returns true if that causes a write.
    fn record(&mut self, job: &JobState<'_>, pod: &Arc<Pod>, plan: &mut Plan) -> bool {
        let index = index_of(pod).filter(|index| (0..job.completions()).contains(index));
        if job.is_indexed() && index.is_none() && (pod.is_finished() || pod.is_deleting()) {
            // Its index is beyond the current completions.
            plan.actions.extend(release(pod));
            return true;
        }

        if &*pod.phase == "Succeeded" {
            match index.filter(|_| job.is_indexed()) {
                Some(index) if self.completed.contains(index) => plan.actions.extend(release(pod)),
                Some(index) => self.completed.insert(index),
                None => self.uncounted.succeeded.get_or_insert_default().push(pod.identity.uid.clone()),
            }
            if bug!("pods_let_go_before_they_count") {
                plan.actions.extend(release(pod));
            }
            true
        } else if &*pod.phase == "Failed" {
            self.record_failure(job, pod, index, plan)
        } else if pod.is_deleting() && job.is_suspended() {
            // The Job's suspension deleted it, so it is not a failure.
            plan.actions.extend(release(pod));
            true
        } else {
            let counts_as_failed = pod.is_deleting() && (!job.waits_for_termination() || !is_terminating(pod));
            counts_as_failed && self.record_failure(job, pod, index, plan)
        }
    }

    fn record_failure(&mut self, job: &JobState<'_>, pod: &Arc<Pod>, index: Option<i32>, plan: &mut Plan) -> bool {
        let action = failure_action(job, pod);
        if let (Some(limit), Some(index)) = (job.spec.backoff_limit_per_index, index)
            && !self.failed_indexes.contains(index)
            && !self.completed.contains(index)
        {
            let is_replacement = |other: &Arc<Pod>| {
                index_of(other) == Some(index) && other.identity.uid != pod.identity.uid && other.created >= pod.created
            };
            if matches!(action, FailureAction::FailsIndex) || failures(job, pod) > limit {
                self.failed_indexes.insert(index);
            } else if !job.pods.iter().any(is_replacement) && !job.is_suspended() && !is_decided(&job.status) {
                // This pod holds its index's failure count until a replacement exists.
                self.held.insert(index, pod.clone());
                return false;
            }
        }

        match action {
            FailureAction::Ignored => {
                plan.actions.extend(release(pod));
                return true;
            }
            FailureAction::FailsJob(message) => {
                self.fatal.get_or_insert(message);
            }
            FailureAction::FailsIndex | FailureAction::Counts => {}
        }

        self.uncounted.failed.get_or_insert_default().push(pod.identity.uid.clone());
        true
    }

    fn uid_count(list: &Option<Vec<String>>) -> i32 {
        list.as_ref().map_or(0, |list| i32::try_from(list.len()).unwrap_or(i32::MAX))
    }

    /// Succeeded pods, including uncounted ones.
    pub fn all_succeeded(&self) -> i32 {
        self.succeeded.saturating_add(Self::uid_count(&self.uncounted.succeeded))
    }

    pub fn all_failed(&self) -> i32 {
        self.failed.saturating_add(Self::uid_count(&self.uncounted.failed))
    }

    /// Whether no uncounted pods remain.
    pub fn is_settled(&self) -> bool {
        self.uncounted == UncountedTerminatedPods::default()
    }
}

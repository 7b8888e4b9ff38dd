//! Scales a Job's active pods, with backoff after failures.

use super::count::{Tally, failures, is_terminating, release};
use super::{JobState, TRACKING, index_of};
use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::parent::{BURST, create_burst};
use crate::pods;
use crate::replicaset::rank;
use jiff::{SignedDuration, Timestamp};
use skiff_json::json;
use skiff_types::bug;
use skiff_view::{Key, Pod, Resource};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Backoff after the first failure. It doubles with each consecutive failure.
const BACKOFF: SignedDuration = SignedDuration::from_secs(10);
const BACKOFF_MAX: SignedDuration = SignedDuration::from_mins(10);

/// The earliest time for the next pod, given the last failure time and the failure count.
fn retry_time(last_failure: Timestamp, failures: i32) -> Timestamp {
    let doubled = 1_i32.checked_shl(failures.saturating_sub(1).clamp(0, 16).unsigned_abs()).unwrap_or(i32::MAX);
    after(last_failure, BACKOFF.saturating_mul(doubled).min(BACKOFF_MAX))
}

fn finished_at(pod: &Pod) -> Timestamp {
    pod.end.as_ref().and_then(|termination| termination.at).or(pod.created).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The end of the backoff for the failures since the last success.
fn backoff_deadline(pods: &[Arc<Pod>]) -> Option<Timestamp> {
    let finish_times =
        |phase: &'static str| pods.iter().filter(move |pod| &*pod.phase == phase).map(|pod| finished_at(pod));
    let last_success = finish_times("Succeeded").max();
    let failures: Vec<_> = finish_times("Failed")
        .filter(|failed_at| last_success.is_none_or(|last_success| *failed_at > last_success))
        .collect();
    let last_failure = failures.iter().max()?;
    Some(retry_time(*last_failure, i32::try_from(failures.len()).unwrap_or(i32::MAX)))
}

/// A retry that is later than the longest backoff follows a failure that a wrong clock recorded.
fn is_backing_off(retry_at: Timestamp, now: Timestamp) -> bool {
    retry_at > now && !crate::clock::is_from_future(retry_at, retry_time(now, i32::MAX))
}

fn count(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}

impl JobState<'_> {
    fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod))
    }

    /// The desired number of active pods.
    pub fn wanted(&self, tally: &Tally, is_decided: bool) -> i32 {
        let parallelism = if bug!("parallelism_ignored") { i32::MAX } else { self.spec.parallelism.unwrap_or(1) };
        match self.spec.completions {
            _ if is_decided || self.is_suspended() && !bug!("suspended_jobs_run") => 0,
            None if tally.all_succeeded() > 0 => count(self.active().count()),
            None => self.spec.parallelism.unwrap_or(1),
            Some(completions) => {
                let remaining =
                    completions.saturating_sub(tally.all_succeeded()).saturating_sub(tally.failed_indexes.len());
                remaining.min(parallelism).max(0)
            }
        }
    }

    /// Creates and deletes pods. Returns how many existing pods remain active.
    pub fn sync_pods(&self, context: &Context<'_>, tally: &Tally, is_decided: bool, plan: &mut Plan) -> i32 {
        let mut active: Vec<_> = self.active().collect();
        let running = count(active.len());
        let desired = self.wanted(tally, is_decided);
        if running > desired || self.is_indexed() && self.has_strays(&active, tally) {
            active.sort_by_key(|pod| (self.is_needed(pod, tally), rank(pod, &BTreeMap::new())));
            let unwanted = active.iter().filter(|pod| !self.is_needed(pod, tally)).count();
            let surplus = active.len().saturating_sub(usize::try_from(desired).unwrap_or(0)).max(unwanted).min(BURST);
            for pod in active.drain(..surplus) {
                if !is_decided && !self.is_suspended() {
                    // A pod deleted by scaling down does not count as failed.
                    plan.actions.extend(release(pod));
                }
                self.parent.delete(pod, plan);
            }
        }

        // Adopted pods are tracked like the others.
        for pod in &active {
            plan.actions.extend(track(pod));
        }

        // Uncounted pods may already have done the work that new pods would be created for.
        if running > count(active.len()) || tally.is_partial {
            return count(active.len());
        }

        let terminating = self.pods.iter().filter(|pod| is_terminating(pod)).count();
        let terminating = if self.waits_for_termination() { count(terminating) } else { 0 };
        let missing = desired.saturating_sub(running).saturating_sub(terminating);
        if missing <= 0 {
            return running;
        }

        let missing = missing.min(count(create_burst(&self.spec.template)));
        if self.spec.backoff_limit_per_index.is_some() {
            self.create_by_index(context, tally, missing, plan);
        } else if let Some(retry_at) =
            backoff_deadline(&self.pods).filter(|retry_at| is_backing_off(*retry_at, context.now))
        {
            plan.requeue_at(retry_at);
        } else if self.is_indexed() {
            let free_indexes = self.free_indexes(tally).take(usize::try_from(missing).unwrap_or(0));
            for index in free_indexes {
                self.create(Some(index), 0, plan);
            }
        } else {
            for _ in 0..missing {
                self.create(None, 0, plan);
            }
        }

        crate::replacement::replace_moved(context, self.parent, plan);
        running
    }

    fn is_needed(&self, pod: &Pod, tally: &Tally) -> bool {
        let is_incomplete = |index: i32| index < self.completions() && !tally.completed.contains(index);
        !self.is_indexed() || index_of(pod).is_some_and(is_incomplete)
    }

    fn has_strays(&self, active: &[&Arc<Pod>], tally: &Tally) -> bool {
        active.iter().any(|pod| !self.is_needed(pod, tally))
    }

    /// Incomplete indexes without a pod, lowest first.
    fn free_indexes<'t>(&self, tally: &'t Tally) -> impl Iterator<Item = i32> + use<'t> {
        let holds_index = |pod: &&Arc<Pod>| pods::is_active(pod) || self.waits_for_termination() && is_terminating(pod);
        let taken: BTreeSet<i32> = self.pods.iter().filter(holds_index).filter_map(|pod| index_of(pod)).collect();
        let missing = tally.completed.missing(&tally.failed_indexes, self.completions());
        missing.filter(move |index| !taken.contains(index) || bug!("indexes_given_twice"))
    }

    /// Each index has its own backoff.
    fn create_by_index(&self, context: &Context<'_>, tally: &Tally, missing: i32, plan: &mut Plan) {
        let mut created = 0;
        for index in self.free_indexes(tally) {
            let previous = tally.held.get(&index).map(|pod| (failures(self, pod), finished_at(pod)));
            match previous.map(|(failures, last_failure)| retry_time(last_failure, failures)) {
                Some(retry_at) if is_backing_off(retry_at, context.now) => plan.requeue_at(retry_at),
                _ => {
                    self.create(Some(index), previous.map_or(0, |(failures, _)| failures), plan);
                    created += 1;
                }
            }
            if created == missing {
                break;
            }
        }
    }
}

/// Adds the tracking finalizer to a pod that lacks it.
fn track(pod: &Pod) -> Option<Action> {
    let identity = &pod.identity;
    let is_tracked = identity.finalizers.iter().any(|finalizer| finalizer == TRACKING);
    let finalizers: Vec<_> = identity.finalizers.iter().map(String::as_str).chain([TRACKING]).collect();
    let meta = json!({"uid": identity.uid, "resourceVersion": identity.resource_version, "finalizers": finalizers});
    (!is_tracked).then(|| Action::Patch {
        resource: Resource::clone(&identity.resource),
        key: Key::clone(&identity.key),
        subresource: None,
        patch: json!({"metadata": meta}),
    })
}

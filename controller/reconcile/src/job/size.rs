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
fn next_try(last: Timestamp, failures: i32) -> Timestamp {
    let doubled = 1_i32.checked_shl(failures.saturating_sub(1).clamp(0, 16).unsigned_abs()).unwrap_or(i32::MAX);
    after(last, BACKOFF.saturating_mul(doubled).min(BACKOFF_MAX))
}

fn ended_at(pod: &Pod) -> Timestamp {
    pod.end.as_ref().and_then(|end| end.at).or(pod.created).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The end of the backoff for the failures since the last success.
fn after_failures(pods: &[Arc<Pod>]) -> Option<Timestamp> {
    let ended = |phase: &'static str| pods.iter().filter(move |pod| &*pod.phase == phase).map(|pod| ended_at(pod));
    let success = ended("Succeeded").max();
    let failures: Vec<_> = ended("Failed").filter(|at| success.is_none_or(|success| *at > success)).collect();
    let last = failures.iter().max()?;
    Some(next_try(*last, i32::try_from(failures.len()).unwrap_or(i32::MAX)))
}

/// A retry that is later than the longest backoff follows a failure that a wrong clock recorded.
fn is_backing_off(retry_at: Timestamp, now: Timestamp) -> bool {
    retry_at > now && !crate::clock::is_from_future(retry_at, next_try(now, i32::MAX))
}

fn count(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}

impl JobState<'_> {
    fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod))
    }

    /// The desired number of active pods.
    pub fn wanted(&self, tally: &Tally, is_over: bool) -> i32 {
        let parallelism = if bug!("parallelism_ignored") { i32::MAX } else { self.spec.parallelism.unwrap_or(1) };
        match self.spec.completions {
            _ if is_over || self.is_suspended() && !bug!("suspended_jobs_run") => 0,
            None if tally.all_succeeded() > 0 => count(self.active().count()),
            None => self.spec.parallelism.unwrap_or(1),
            Some(completions) => {
                let left = completions.saturating_sub(tally.all_succeeded()).saturating_sub(tally.failed_indexes.len());
                left.min(parallelism).max(0)
            }
        }
    }

    /// Creates and deletes pods. Returns how many existing pods remain active.
    pub fn sync_pods(&self, context: &Context<'_>, tally: &Tally, is_over: bool, plan: &mut Plan) -> i32 {
        let mut active: Vec<_> = self.active().collect();
        let running = count(active.len());
        let wanted = self.wanted(tally, is_over);
        if running > wanted || self.is_indexed() && self.has_strays(&active, tally) {
            active.sort_by_key(|pod| (self.is_wanted(pod, tally), rank(pod, &BTreeMap::new())));
            let unwanted = active.iter().filter(|pod| !self.is_wanted(pod, tally)).count();
            let leaving = active.len().saturating_sub(usize::try_from(wanted).unwrap_or(0)).max(unwanted).min(BURST);
            for pod in active.drain(..leaving) {
                if !is_over && !self.is_suspended() {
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

        let ending = self.pods.iter().filter(|pod| is_terminating(pod)).count();
        let ending = if self.waits_for_termination() { count(ending) } else { 0 };
        let missing = wanted.saturating_sub(running).saturating_sub(ending);
        if missing <= 0 {
            return running;
        }

        let missing = missing.min(count(create_burst(&self.spec.template)));
        if self.spec.backoff_limit_per_index.is_some() {
            self.create_by_index(context, tally, missing, plan);
        } else if let Some(at) = after_failures(&self.pods).filter(|at| is_backing_off(*at, context.now)) {
            plan.requeue_at(at);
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
        running
    }

    fn is_wanted(&self, pod: &Pod, tally: &Tally) -> bool {
        let is_open = |index: i32| index < self.completions() && !tally.completed.contains(index);
        !self.is_indexed() || index_of(pod).is_some_and(is_open)
    }

    fn has_strays(&self, active: &[&Arc<Pod>], tally: &Tally) -> bool {
        active.iter().any(|pod| !self.is_wanted(pod, tally))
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
            let before = tally.held.get(&index).map(|pod| (failures(self, pod), ended_at(pod)));
            match before.map(|(failures, last)| next_try(last, failures)) {
                Some(at) if is_backing_off(at, context.now) => plan.requeue_at(at),
                _ => {
                    self.create(Some(index), before.map_or(0, |(failures, _)| failures), plan);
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
    let is_held = identity.finalizers.iter().any(|finalizer| finalizer == TRACKING);
    let finalizers: Vec<_> = identity.finalizers.iter().map(String::as_str).chain([TRACKING]).collect();
    let meta = json!({"uid": identity.uid, "resourceVersion": identity.resource_version, "finalizers": finalizers});
    (!is_held).then(|| Action::Patch {
        resource: Resource::clone(&identity.resource),
        key: Key::clone(&identity.key),
        subresource: None,
        patch: json!({"metadata": meta}),
    })
}

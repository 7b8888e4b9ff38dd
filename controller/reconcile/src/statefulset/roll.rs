//! The next step of a StatefulSet: pods are made from the lowest number up, taken away from the highest down, and replaced from the highest down.

use super::{Crew, REVISION, absence, claims};
use crate::action::{Context, Plan};
use crate::parent::{BURST, create_burst, delete};
use crate::{backoff, pods};
use skiff_api::bug;
use skiff_view::Pod;

impl Crew<'_> {
    fn is_in_order(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn is_on_delete(&self) -> bool {
        self.spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref()) == Some("OnDelete")
    }

    /// Pods from this number on are of the new template.
    pub fn first_updated(&self) -> i32 {
        let rolling = self.spec.update_strategy.as_ref().and_then(|s| s.rolling_update.as_ref());
        let partition = rolling.and_then(|r| r.partition).unwrap_or(0).max(0);
        if self.is_on_delete() { self.wanted.start } else { self.wanted.start.saturating_add(partition) }
    }

    pub fn is_outdated(&self, number: i32, pod: &Pod) -> bool {
        number >= self.first_updated() && pod.labels.get(REVISION) != Some(&self.updated.name)
    }

    /// Ready for long enough, and not about to go. Where it only takes time, it is looked at again.
    pub fn serves(&self, c: &Context<'_>, pod: &Pod, plan: &mut Plan) -> bool {
        match pods::availability(c, pod, self.spec.min_ready_seconds.unwrap_or(0)) {
            Ok(()) => !pod.is_deleting(),
            Err(at) => {
                at.into_iter().for_each(|at| plan.again(at));
                false
            }
        }
    }

    pub fn step(&self, c: &Context<'_>, plan: &mut Plan) {
        if self.fill(c, plan) && self.shrink(c, plan) && !self.is_on_delete() {
            self.update(c, plan);
        }
    }

    /// Every wanted number gets its pod. False: something is to be waited for.
    fn fill(&self, c: &Context<'_>, plan: &mut Plan) -> bool {
        let (mut is_whole, mut made) = (true, 0);
        let burst = std::cell::LazyCell::new(|| create_burst(self.spec));
        for number in self.wanted.clone() {
            // Each pod may lack thousands of claims.
            if plan.actions.len() > 10 * BURST {
                return false;
            }
            let goes_on = match self.pods.get(&number) {
                None if made == *burst => return false,
                None => {
                    if claims::provide(c.view, self, number, plan) {
                        self.create(number, 0, plan);
                        made += 1;
                    }
                    false
                }
                Some(pod) if pod.is_finished() && !pod.is_deleting() => {
                    self.replace(c, number, pod, plan);
                    false
                }
                Some(pod) => {
                    claims::provide(c.view, self, number, plan);
                    claims::settle(c.view, self, number, None, plan);
                    self.may_pass(c, number, pod, plan)
                }
            };
            is_whole &= goes_on;
            if !goes_on && self.is_in_order() && !bug!("stateful_pods_not_in_order") {
                return false;
            }
        }
        is_whole || !self.is_in_order()
    }

    /// Whether the next number may have its turn while this pod is as it is.
    fn may_pass(&self, c: &Context<'_>, number: i32, pod: &Pod, plan: &mut Plan) -> bool {
        let serves = self.serves(c, pod, plan);
        // Nobody waits for what is not wanted any more to get ready.
        let is_waited_for = !serves && self.is_in_order() && !self.is_on_delete();
        if is_waited_for
            && !pod.is_deleting()
            && !pod.is_ready()
            && self.is_outdated(number, pod)
            && absence::is_broken(c, pod, plan)
            && self.absence(c, plan).takes(pod, serves)
        {
            self.remove(pod, plan);
        }
        serves
    }

    /// A pod that ended is made anew under its name.
    fn replace(&self, c: &Context<'_>, number: i32, pod: &Pod, plan: &mut Plan) {
        if let Some(until) = backoff::waits_until(pod, c.now) {
            return plan.again(until);
        }
        plan.push(delete(pod));
        let (set, name) = (self.parent.key(), &pod.identity.key);
        let (word, reason) = match &*pod.phase {
            "Succeeded" => ("succeeded", "RecreatingTerminatedPod"),
            _ => ("failed", "RecreatingFailedPod"),
        };
        let message = format!("StatefulSet {set} is recreating {word} Pod {}", name.name);
        plan.push(self.parent.warning(reason, message));
        // It goes at once. Where something holds it, its name is taken, and another comes when it is gone.
        if claims::provide(c.view, self, number, plan) {
            self.create(number, backoff::failures(pod, c.now), plan);
        }
    }

    fn remove(&self, pod: &Pod, plan: &mut Plan) {
        plan.push(delete(pod));
        let message = format!("delete Pod {} in StatefulSet {} successful", pod.identity.key.name, self.parent.name());
        plan.push(self.parent.event("SuccessfulDelete", message));
    }

    /// Pods that are not wanted go, the highest number first. False: one is on its way.
    fn shrink(&self, c: &Context<'_>, plan: &mut Plan) -> bool {
        let mut is_done = true;
        for (number, pod) in self.pods.iter().rev().filter(|(number, _)| !self.wanted.contains(number)) {
            is_done = false;
            // A member that is unavailable may hold the only copy of some data, so it waits for the unavailable members below it.
            let mut lower = self.pods.range(..*number);
            if self.is_in_order()
                && pod.has_served
                && !pod.is_finished()
                && !self.serves(c, pod, plan)
                && lower.any(|(_, other)| !self.serves(c, other, plan))
            {
                return false;
            }
            // Its claims must know that they go with it before it is gone.
            if !pod.is_deleting() && claims::settle(c.view, self, *number, Some(pod), plan) {
                self.remove(pod, plan);
            }
            if self.is_in_order() {
                return false;
            }
        }
        is_done || !self.is_in_order()
    }

    /// Pods of an old template go, the highest number first, as many at once as may be away.
    fn update(&self, c: &Context<'_>, plan: &mut Plan) {
        let mut absence = self.absence(c, plan);
        for (number, pod) in self.pods.range(self.wanted.clone()).rev() {
            let serves = self.serves(c, pod, plan);
            if pods::is_active(pod) && self.is_outdated(*number, pod) && absence.takes(pod, serves) {
                self.remove(pod, plan);
            }
        }
    }
}

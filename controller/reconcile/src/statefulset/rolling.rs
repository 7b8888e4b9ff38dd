//! One reconcile step of a StatefulSet: creates pods in ascending ordinal order, and deletes and updates them in
//! descending order.

use super::{REVISION, StatefulSetState, availability, claims};
use crate::action::{Context, Plan};
use crate::parent::{BURST, create_burst, delete};
use crate::{backoff, pods};
use skiff_types::bug;
use skiff_view::Pod;

impl StatefulSetState<'_> {
    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn is_on_delete(&self) -> bool {
        self.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete")
    }

    /// The first ordinal that uses the updated template.
    pub fn first_updated(&self) -> i32 {
        let rolling = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let partition = rolling.and_then(|rolling| rolling.partition).unwrap_or(0).max(0);
        if self.is_on_delete() { self.wanted.start } else { self.wanted.start.saturating_add(partition) }
    }

    pub fn is_outdated(&self, ordinal: i32, pod: &Pod) -> bool {
        ordinal >= self.first_updated() && pod.labels.get(REVISION) != Some(&self.updated.name)
    }

    /// Whether the pod is available, and neither terminating nor suspected. Requeues if it only needs more time.
    pub fn serves(&self, context: &Context<'_>, pod: &Pod, plan: &mut Plan) -> bool {
        match pods::availability(context, pod, self.spec.min_ready_seconds.unwrap_or(0)) {
            Ok(()) => !pod.is_deleting() && !pod.is_suspected,
            Err(available_at) => {
                if let Some(available_at) = available_at {
                    plan.requeue_at(available_at);
                }
                false
            }
        }
    }

    pub fn step(&self, context: &Context<'_>, plan: &mut Plan) {
        let is_scaled_up = self.scale_up(context, plan);
        if !is_scaled_up {
            return;
        }

        let is_scaled_down = self.scale_down(context, plan);
        if is_scaled_down && !self.is_on_delete() {
            self.update(context, plan);
        }
    }

    /// Creates the pod for every desired ordinal. Returns false if later steps must wait.
    fn scale_up(&self, context: &Context<'_>, plan: &mut Plan) -> bool {
        let mut is_complete = true;
        let mut created = 0;
        let burst = std::cell::LazyCell::new(|| create_burst(self.spec));
        for ordinal in self.wanted.clone() {
            // Each pod may lack thousands of claims.
            if plan.actions.len() > 10 * BURST {
                return false;
            }
            let may_proceed = match self.pods.get(&ordinal) {
                None if created == *burst => return false,
                None => {
                    let has_claims = claims::ensure(context.view, self, ordinal, plan);
                    if has_claims {
                        self.create(ordinal, 0, plan);
                        created += 1;
                    }
                    false
                }
                Some(pod) if pod.is_finished() && !pod.is_deleting() => {
                    self.replace(context, ordinal, pod, plan);
                    false
                }
                Some(pod) => {
                    claims::ensure(context.view, self, ordinal, plan);
                    claims::sync_owners(context.view, self, ordinal, None, plan);
                    self.may_pass(context, ordinal, pod, plan)
                }
            };

            is_complete &= may_proceed;
            if !may_proceed && self.is_ordered() && !bug!("stateful_pods_not_in_order") {
                return false;
            }
        }
        is_complete || !self.is_ordered()
    }

    /// Whether this pod allows the next ordinal to proceed.
    fn may_pass(&self, context: &Context<'_>, ordinal: i32, pod: &Pod, plan: &mut Plan) -> bool {
        let is_serving = self.serves(context, pod, plan);

        // Do not wait for a broken, outdated pod to become ready.
        let is_waited_for = !is_serving && self.is_ordered() && !self.is_on_delete();
        let is_blocking = is_waited_for && !pod.is_deleting() && !pod.is_ready() && self.is_outdated(ordinal, pod);
        let is_broken = is_blocking && availability::is_broken(context, pod, plan);
        let may_delete = is_broken && self.update_budget(context, plan).try_take(pod, is_serving);
        if may_delete {
            self.remove(pod, plan);
        }

        is_serving
    }

    /// Recreates a terminated pod under the same name.
    fn replace(&self, context: &Context<'_>, ordinal: i32, pod: &Pod, plan: &mut Plan) {
        if let Some(retry_at) = backoff::waits_until(pod, context.now) {
            return plan.requeue_at(retry_at);
        }

        plan.push(delete(pod));
        let set = self.parent.key();
        let name = &pod.identity.key;
        let (outcome, reason) = match &*pod.phase {
            "Succeeded" => ("succeeded", "RecreatingTerminatedPod"),
            _ => ("failed", "RecreatingFailedPod"),
        };
        let message = format!("StatefulSet {set} is recreating {outcome} Pod {}", name.name);
        plan.push(self.parent.warning(reason, message));

        // The deletion is immediate. If a finalizer holds the pod, the creation conflicts and is retried once it is
        // gone.
        let has_claims = claims::ensure(context.view, self, ordinal, plan);
        if has_claims {
            self.create(ordinal, backoff::failures(pod, context.now), plan);
        }
    }

    fn remove(&self, pod: &Pod, plan: &mut Plan) {
        plan.push(delete(pod));
        let message = format!("delete Pod {} in StatefulSet {} successful", pod.identity.key.name, self.parent.name());
        plan.push(self.parent.event("SuccessfulDelete", message));
    }

    /// Deletes surplus pods, highest ordinal first. Returns false while one is pending.
    fn scale_down(&self, context: &Context<'_>, plan: &mut Plan) -> bool {
        let mut is_done = true;
        for (ordinal, pod) in self.pods.iter().rev().filter(|(ordinal, _)| !self.wanted.contains(ordinal)) {
            is_done = false;
            // A member that is unavailable may hold the only copy of some data, so it waits for the unavailable members
            // below it.
            let mut lower = self.pods.range(..*ordinal);
            if self.is_ordered()
                && pod.was_ready
                && !pod.is_finished()
                && !self.serves(context, pod, plan)
                && lower.any(|(_, other)| !self.serves(context, other, plan))
            {
                return false;
            }

            // Its PVCs must reference it as their owner before it is deleted.
            let may_delete = !pod.is_deleting() && claims::sync_owners(context.view, self, *ordinal, Some(pod), plan);
            if may_delete {
                self.remove(pod, plan);
            }
            if self.is_ordered() {
                return false;
            }
        }
        is_done || !self.is_ordered()
    }

    /// Deletes outdated pods, highest ordinal first, within `maxUnavailable`.
    fn update(&self, context: &Context<'_>, plan: &mut Plan) {
        let mut budget = self.update_budget(context, plan);
        for (ordinal, pod) in self.pods.range(self.wanted.clone()).rev() {
            let is_serving = self.serves(context, pod, plan);
            // A silent node could not replace the pod, so the update waits for the grace period.
            let is_in_doubt = pod.is_suspected && pod.is_ready();
            let needs_update = pods::is_active(pod) && !is_in_doubt && self.is_outdated(*ordinal, pod);
            let may_delete = needs_update && budget.try_take(pod, is_serving);
            if may_delete {
                self.remove(pod, plan);
            }
        }
    }
}

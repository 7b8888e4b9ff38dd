//! A scheduling round: takes pods from the queue, picks their nodes, and reports the unschedulable ones.

use crate::class::Strategy;
use crate::explain::{explain, unmet_message};
use crate::ids::{ClassId, NodeId, PodId};
use crate::pods::PodState;
use crate::queue::{Parked, back_off};
use crate::state::State;
use crate::storage::Unmet;
use crate::{Decision, Key, Scheduler, choice, pins};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

/// Device searches can be slow. After this many failed ones the round ends, so its decisions get written.
const FAILED_SEARCHES_MAX: usize = 8;

impl Scheduler {
    /// Schedules pending pods, by priority and then by age. Each binding is assumed from then on; see
    /// [`Scheduler::forget`].
    ///
    /// `now` is the time since any fixed instant. `budget` limits the pods decided or reported. `random` supplies
    /// numbers for `skiff-random`. If the budget ends the round, [`Scheduler::next_due`] returns zero.
    pub fn place(&mut self, now: Duration, budget: usize, random: &mut dyn FnMut() -> u64) -> Vec<Decision> {
        while let Some(pod) = self.queue.due(now) {
            self.leave(pod);
            self.enter(pod, PodState::Waiting);
        }
        self.wake(now);

        let mut decisions = self.bind_reserved(now, budget);
        let mut failed_searches = 0;
        for _ in decisions.len()..budget {
            let Some((class, pod)) = self.queue.first().filter(|_| failed_searches < FAILED_SEARCHES_MAX) else {
                break;
            };
            // State changes only after the decision, so a panic leaves nothing half done.
            let chosen = std::panic::catch_unwind(AssertUnwindSafe(|| self.choose(class, random)));
            let has_devices = !self.state.classes[class].facts.devices.is_empty();
            let is_placed = matches!(chosen, Ok(Ok(_)));
            failed_searches += usize::from(has_devices && !is_placed);

            match chosen {
                Ok(Ok(node)) => decisions.push(self.assume(pod, node)),
                Ok(Err(message)) => match self.preempt(class, pod, now, &message) {
                    Some(preemption) => decisions.push(preemption),
                    None => {
                        let pinned_node = pins::pinned_node(&self.state, &self.state.classes[class]);
                        self.queue.park(class, now, self.state.log.end(), pinned_node, message);
                    }
                },
                Err(_) => decisions.extend(self.fail_pod(pod, now)),
            }
        }

        self.report_unschedulable(budget, &mut decisions);
        decisions
    }

    /// When [`Scheduler::place`] next has work without a new change: zero for now, None for never.
    pub fn next_due(&self) -> Option<Duration> {
        let reservation_deadlines = self.reserved.iter().filter_map(|id| match self.pods[*id].state {
            PodState::Reserved { until, .. } => Some(until),
            _ => None,
        });
        reservation_deadlines.chain(self.queue.next_due(self.state.log.end())).min()
    }

    /// The node for a pod of a class, or the unschedulable message.
    fn choose(&mut self, class: ClassId, random: &mut dyn FnMut() -> u64) -> Result<NodeId, Arc<str>> {
        let state = &self.state;
        let has_more = self.queue.has_more(class);
        let class = &state.classes[class];
        if let Some(unmet) = &class.facts.storage.unmet {
            return Err(unmet_message(state.nodes.present.len(), unmet).into());
        }
        if state.has_claim_conflict(class) {
            return Err(unmet_message(state.nodes.present.len(), &Unmet::Taken).into());
        }
        if !class.facts.devices.is_empty() {
            return self.choose_with_devices(class.id, random).map_err(Arc::from);
        }

        let pinned_node = pins::pinned_node(state, class);
        if pinned_node.is_none()
            && class.facts.strategy == Strategy::Best
            && let Some(node) = choice::for_new_volume(state, class)
        {
            return Ok(node);
        }

        let chosen = match class.facts.strategy {
            _ if pinned_node.is_some() => pinned_node.filter(|id| choice::fits(state, class, &state.nodes.slab[*id])),
            Strategy::RoundRobin => choice::next(state, class, self.last_round_robin.as_deref()),
            Strategy::Random => choice::any(state, class, random),
            Strategy::Best if class.facts.selection.names().is_none() => self.orders.best(state, class, has_more),
            Strategy::Best => choice::scan(state, class),
        };

        #[cfg(test)]
        crate::tests::oracle::check(self, class, chosen);
        chosen.ok_or_else(|| explain(&self.state, class).into())
    }

    pub(crate) fn assume(&mut self, id: PodId, node: NodeId) -> Decision {
        let (key, uid) = self.key_and_uid(id);
        let class = self.pods[id].class;
        self.reserve_devices(id, node);
        self.leave(id);
        self.enter(id, PodState::Assumed(node));
        self.pods[id].reported = None;
        self.queue.placed(class);

        let name = self.state.nodes.slab[node].name.clone();
        if self.state.classes[class].facts.strategy == Strategy::RoundRobin {
            self.last_round_robin = Some(name.clone());
        }
        Decision::Bind { pod: key, uid, node: name.to_string() }
    }

    fn fail_pod(&mut self, id: PodId, now: Duration) -> Option<Decision> {
        let message = "the scheduler failed on this pod; see its log. This is a bug in Skiff, please report it";
        let (key, uid) = self.key_and_uid(id);
        self.leave(id);
        self.enter(id, PodState::Backoff(now + back_off(u32::MAX)));
        let previous = self.pods[id].reported.replace(message.into());
        let is_new = previous.as_deref() != Some(message);
        is_new.then(|| Decision::Failed { pod: key, uid, message: message.into() })
    }

    /// Reports pods of parked classes as unschedulable, unless they already have that message.
    fn report_unschedulable(&mut self, budget: usize, decisions: &mut Vec<Decision>) {
        while decisions.len() < budget {
            let Some(id) = self.queue.next_unreported() else { break };
            let Some(pod) = self.pods.get(id).filter(|pod| pod.state == PodState::Waiting) else { continue };
            let Some(message) =
                self.queue.message(pod.class).filter(|message| pod.reported.as_ref() != Some(*message)).cloned()
            else {
                continue;
            };

            let (pod, uid) = self.key_and_uid(id);
            decisions.push(Decision::Unschedulable { pod, uid, message: message.to_string() });
            self.pods[id].reported = Some(message);
        }
    }

    /// Records that reporting on a pod failed, so it is reported again once its class has backed off.
    pub fn report_failed(&mut self, key: &Key, uid: &str) {
        if let Some(id) = self.by_key.get(key)
            && self.pods[*id].uid == uid
        {
            let pod = &mut self.pods[*id];
            pod.reported = None;

            // Otherwise the pod could be pending without a reason for as long as its class is parked.
            self.queue.retry_soon(|class| class == pod.class);
        }
    }

    fn key_and_uid(&self, id: PodId) -> (Key, String) {
        let pod = &self.pods[id];
        (Key::clone(&pod.key), pod.uid.clone())
    }

    /// Unparks the classes that a change may have made schedulable.
    fn wake(&mut self, now: Duration) {
        let log_end = self.state.log.end();
        let mut unaffected = Vec::new();
        let mut woken = Vec::new();

        for (class, parked) in self.queue.parked() {
            if parked.at_latest <= now {
                woken.push(class);
            } else if parked.seen != log_end && parked.not_before <= now {
                if may_be_helped(&self.state, class, parked) {
                    woken.push(class);
                } else {
                    unaffected.push(class);
                }
            }
        }

        for class in unaffected {
            self.queue.seen(class, log_end);
        }
        for class in woken {
            self.queue.unpark(class);
        }
    }
}

/// Whether any change since it was parked could help an unschedulable class.
fn may_be_helped(state: &State, class: ClassId, parked: &Parked) -> bool {
    use crate::changelog::Event::Freed;

    let Some(mut changes) = state.log.since(parked.seen) else { return true };
    let class = &state.classes[class];

    if class.facts.storage.unmet.is_some() {
        // When its claims change, its pods move to another class.
        return false;
    }
    if !class.facts.storage.exclusive.is_empty() {
        return !state.has_claim_conflict(class);
    }

    // A change on the node that it was pinned to can free it to go to any other.
    let pinned_node = pins::pinned_node(state, class);
    if pinned_node != parked.pinned_node {
        return true;
    }
    if class.links.fits_with_more_pods() {
        return changes.next().is_some();
    }
    if class.links.can_filter() {
        // A pod removed from one node may have blocked another node.
        return changes.any(|(_, event)| event == Freed);
    }

    let fits = |id| state.nodes.slab.get(id).is_some_and(|node| choice::fits(state, class, node));
    let is_allowed = |id| pinned_node.is_none_or(|pinned_node| pinned_node == id);
    changes.any(|(id, event)| event == Freed && is_allowed(id) && fits(id)) && !skiff_types::bug!("room_wakes_nobody")
}

//! A round of decisions: whose turn it is, where it goes, and who is told that it goes nowhere.

use crate::class::Strategy;
use crate::explain::{explain, without};
use crate::ids::{ClassId, NodeId, PodId};
use crate::pods::Place;
use crate::queue::back_off;
use crate::state::State;
use crate::storage::Lack;
use crate::{Decision, Key, Scheduler, choice};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

/// A search for devices may be long. After so many that found none, a round ends, and what it has decided is written.
const SEARCHES_IN_VAIN_MAX: usize = 8;

impl Scheduler {
    /// Decides for pods that wait: higher priorities first, then the older. What it decides to bind counts from then on, see
    /// [`Scheduler::forget`].
    ///
    /// `now` is the time since any moment that stays the same; `budget` the most pods to decide for or to tell about; `random` gives numbers
    /// for `skiff-random`. Where the budget ended the round, [`Scheduler::next_due`] says zero.
    pub fn place(&mut self, now: Duration, budget: usize, random: &mut dyn FnMut() -> u64) -> Vec<Decision> {
        while let Some(pod) = self.queue.due(now) {
            self.leave(pod);
            self.enter(pod, Place::Waiting);
        }
        self.wake(now);
        let mut decided = self.settle_kept(now, budget);
        let mut searches_in_vain = 0;
        for _ in decided.len()..budget {
            let Some((class, pod)) = self.queue.first().filter(|_| searches_in_vain < SEARCHES_IN_VAIN_MAX) else {
                break;
            };
            // A pod is placed after its decision, so that half a decision leaves nothing behind.
            let chosen = std::panic::catch_unwind(AssertUnwindSafe(|| self.choose(class, random)));
            searches_in_vain +=
                usize::from(!self.state.classes[class].facts.devices.is_empty() && !matches!(chosen, Ok(Ok(_))));
            match chosen {
                Ok(Ok(node)) => decided.push(self.assume(pod, node)),
                Ok(Err(message)) => match self.make_room(class, pod, now, &message) {
                    Some(room) => decided.push(room),
                    None => self.queue.park(class, now, self.state.log.end(), message),
                },
                Err(_) => decided.extend(self.set_aside(pod, now)),
            }
        }
        self.tell(budget, &mut decided);
        decided
    }

    /// When [`Scheduler::place`] has something to do even without news: zero for at once, None for never.
    pub fn next_due(&self) -> Option<Duration> {
        let kept = self.kept.iter().filter_map(|id| match self.pods[*id].place {
            Place::Kept { until, .. } => Some(until),
            _ => None,
        });
        kept.chain(self.queue.next_due(self.state.log.end())).min()
    }

    /// The node for a pod of a class, or why there is none.
    fn choose(&mut self, class: ClassId, random: &mut dyn FnMut() -> u64) -> Result<NodeId, Arc<str>> {
        let (state, has_more) = (&self.state, self.queue.has_more(class));
        let class = &state.classes[class];
        if let Some(lack) = &class.facts.storage.lacks {
            return Err(without(state.nodes.present.len(), lack).into());
        }
        if state.is_taken(class) {
            return Err(without(state.nodes.present.len(), &Lack::Taken).into());
        }
        if !class.facts.devices.is_empty() {
            return self.choose_with_devices(class.id, random).map_err(Arc::from);
        }
        let home = state.home(class);
        let chosen = match class.facts.strategy {
            _ if home.is_some() => home.filter(|id| choice::fits(state, class, &state.nodes.slab[*id])),
            Strategy::RoundRobin => choice::next(state, class, self.last.as_deref()),
            Strategy::Random => choice::any(state, class, random),
            Strategy::Best if class.facts.selection.names().is_none() => self.orders.best(state, class, has_more),
            Strategy::Best => choice::scan(state, class),
        };
        #[cfg(test)]
        crate::tests::oracle::check(self, class, chosen);
        chosen.ok_or_else(|| explain(&self.state, class).into())
    }

    pub(crate) fn assume(&mut self, id: PodId, node: NodeId) -> Decision {
        let (key, uid, class) = self.name(id);
        self.promise(id, node);
        self.leave(id);
        self.enter(id, Place::Assumed(node));
        self.pods[id].told = None;
        self.queue.placed(class);
        let name = self.state.nodes.slab[node].name.clone();
        if self.state.classes[class].facts.strategy == Strategy::RoundRobin {
            self.last = Some(name.clone());
        }
        Decision::Bind { pod: key, uid, node: name.to_string() }
    }

    fn set_aside(&mut self, id: PodId, now: Duration) -> Option<Decision> {
        let message = "the scheduler failed on this pod; its log says where. This is a bug of Skiff, please report it";
        let (key, uid, _) = self.name(id);
        self.leave(id);
        self.enter(id, Place::Later(now + back_off(u32::MAX)));
        let told = self.pods[id].told.replace(message.into());
        let news = told.as_deref() != Some(message);
        news.then(|| Decision::Failed { pod: key, uid, message: message.into() })
    }

    /// Says to pods that wait in parked lines why they do, where they have not heard it.
    fn tell(&mut self, budget: usize, decided: &mut Vec<Decision>) {
        while decided.len() < budget {
            let Some(id) = self.queue.next_untold() else { break };
            let Some(pod) = self.pods.get(id).filter(|p| p.place == Place::Waiting) else { continue };
            let Some(message) = self.queue.message(pod.class).filter(|m| pod.told.as_ref() != Some(*m)).cloned() else {
                continue;
            };
            let (pod, uid, _) = self.name(id);
            decided.push(Decision::Unschedulable { pod, uid, message: message.to_string() });
            self.pods[id].told = Some(message);
        }
    }

    /// A pod could not be told: it is told again when it is tried again.
    pub fn not_told(&mut self, key: &Key, uid: &str) {
        if let Some(id) = self.by_key.get(key)
            && self.pods[*id].uid == uid
        {
            self.pods[*id].told = None;
        }
    }

    fn name(&self, id: PodId) -> (Key, String, ClassId) {
        let pod = &self.pods[id];
        (Key::clone(&pod.key), pod.uid.clone(), pod.class)
    }

    /// Lets those lines try again that something could have helped.
    fn wake(&mut self, now: Duration) {
        let end = self.state.log.end();
        let mut seen = Vec::new();
        let mut woken = Vec::new();
        for (class, parked) in self.queue.parked() {
            if parked.at_latest <= now {
                woken.push(class);
            } else if parked.seen != end && parked.not_before <= now {
                if is_helped(&self.state, class, parked.seen) { &mut woken } else { &mut seen }.push(class);
            }
        }
        seen.into_iter().for_each(|class| self.queue.seen(class, end));
        woken.into_iter().for_each(|class| self.queue.unpark(class));
    }
}

/// Whether one of the changes since then can be of help to a class that fitted nowhere.
fn is_helped(state: &State, class: ClassId, since: u64) -> bool {
    use crate::changelog::Event::Freed;
    let Some(mut changes) = state.log.since(since) else { return true };
    let class = &state.classes[class];
    if class.facts.storage.lacks.is_some() {
        // When its claims change, its pods are of another class.
        return false;
    }
    if !class.facts.storage.sole.is_empty() {
        return !state.is_taken(class);
    }
    if class.links.wants_company() {
        return changes.next().is_some();
    }
    if class.links.can_refuse() {
        // What went from one node may have stood in the way on another.
        return changes.any(|(_, event)| event == Freed);
    }
    let fits = |id| state.nodes.slab.get(id).is_some_and(|node| choice::fits(state, class, node));
    changes.any(|(id, event)| event == Freed && fits(id)) && !skiff_api::bug!("room_wakes_nobody")
}

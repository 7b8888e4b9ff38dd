//! The scheduling queue, ordered by priority and then by age.
//!
//! Pods of one class share a subqueue, and the subqueues are sorted. If the first pod of a class fits nowhere, none
//! does, so the entire class is parked until a change could help, or for at most [`PARKED_MAX`]. Each fruitless retry
//! increases its backoff. A pod whose binding failed backs off individually.

use crate::ids::{ClassId, IdMap, NodeId, PodId};
use skiff_view::Key;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

/// A parked class is retried after this even without a change (kube-scheduler's `podMaxInUnschedulablePodsDuration`).
pub const PARKED_MAX: Duration = Duration::from_secs(300);
/// The defaults of kube-scheduler's `podInitialBackoffSeconds` and `podMaxBackoffSeconds`.
const BACK_OFF_MIN: Duration = Duration::from_secs(1);
const BACK_OFF_MAX: Duration = Duration::from_secs(10);

/// The backoff after this many consecutive failures, zero for none.
pub fn back_off(failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        count => (BACK_OFF_MIN * 2u32.saturating_pow((count - 1).min(8))).min(BACK_OFF_MAX),
    }
}

/// A pod's sort key in its subqueue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    pub created_s: i64,
    pub key: Arc<Key>,
    pub pod: PodId,
}

/// The message and retry times of a parked class.
#[derive(Debug)]
pub struct Parked {
    pub message: Arc<str>,
    /// The changelog position up to which no change helped.
    pub seen: u64,
    /// The only node that was tried, because other pods there share a volume.
    pub pinned_node: Option<NodeId>,
    pub not_before: Duration,
    pub at_latest: Duration,
}

#[derive(Debug, Default)]
struct ClassQueue {
    priority: i32,
    pods: BTreeSet<Arrival>,
    parked: Option<Parked>,
    /// Consecutive fruitless attempts.
    failed_attempts: u32,
}

#[derive(Debug, Default)]
pub struct Queue {
    subqueues: IdMap<ClassId, ClassQueue>,
    /// The unparked subqueues, ordered by their first pods.
    ready: BTreeSet<(Reverse<i32>, Arrival, ClassId)>,
    parked: BTreeSet<ClassId>,
    /// Pods whose unschedulable message may be unreported, and the one returned last.
    unreported: BTreeSet<PodId>,
    last_reported: Option<PodId>,
    /// Pods in individual backoff.
    in_backoff: BTreeSet<(Duration, PodId)>,
}

impl Queue {
    fn update_subqueue(&mut self, class: ClassId, update: impl FnOnce(&mut ClassQueue)) {
        let subqueue = self.subqueues.entry(class).or_default();
        let head = |subqueue: &ClassQueue| Some((Reverse(subqueue.priority), subqueue.pods.first()?.clone(), class));
        let old_head = head(subqueue).filter(|_| subqueue.parked.is_none());
        update(subqueue);
        let new_head = head(subqueue).filter(|_| subqueue.parked.is_none());

        if subqueue.parked.is_some() && !subqueue.pods.is_empty() {
            self.parked.insert(class);
        } else {
            self.parked.remove(&class);
        }
        if subqueue.pods.is_empty() {
            self.subqueues.remove(&class);
        }

        if old_head != new_head {
            if let Some(head) = old_head {
                self.ready.remove(&head);
            }
            if let Some(head) = new_head {
                self.ready.insert(head);
            }
        }
    }

    pub fn add(&mut self, class: ClassId, priority: i32, arrival: Arrival) {
        let pod = arrival.pod;
        self.update_subqueue(class, |subqueue| {
            subqueue.priority = priority;
            subqueue.pods.insert(arrival);
        });
        if self.parked.contains(&class) {
            self.unreported.insert(pod);
        }
    }

    pub fn remove(&mut self, class: ClassId, arrival: &Arrival) {
        self.update_subqueue(class, |subqueue| {
            subqueue.pods.remove(arrival);
        });
    }

    /// The next pod to schedule.
    pub fn first(&self) -> Option<(ClassId, PodId)> {
        self.ready.first().map(|(_, arrival, class)| (*class, arrival.pod))
    }

    /// Whether the class has more than one pending pod.
    pub fn has_more(&self, class: ClassId) -> bool {
        self.subqueues.get(&class).is_some_and(|subqueue| subqueue.pods.len() > 1)
    }

    /// Records that a pod of the class was placed.
    pub fn placed(&mut self, class: ClassId) {
        if let Some(subqueue) = self.subqueues.get_mut(&class) {
            subqueue.failed_attempts = 0;
        }
    }

    /// Parks an unschedulable class, and queues its pods for reporting.
    pub fn park(&mut self, class: ClassId, now: Duration, seen: u64, pinned_node: Option<NodeId>, message: Arc<str>) {
        let mut unreported = Vec::new();
        self.update_subqueue(class, |subqueue| {
            unreported.extend(subqueue.pods.iter().map(|entry| entry.pod));
            let not_before = now + back_off(subqueue.failed_attempts);
            subqueue.failed_attempts += 1;
            subqueue.parked = Some(Parked { message, seen, pinned_node, not_before, at_latest: now + PARKED_MAX });
        });
        self.unreported.extend(unreported);
    }

    /// Retries the matching parked classes as soon as their backoff allows, after a change to something other than a
    /// node.
    pub fn retry_soon(&mut self, is_affected: impl Fn(ClassId) -> bool) {
        for class in self.parked.iter().filter(|class| is_affected(**class)) {
            if let Some(parked) = self.subqueues.get_mut(class).and_then(|subqueue| subqueue.parked.as_mut()) {
                parked.at_latest = parked.not_before;
            }
        }
    }

    pub fn unpark(&mut self, class: ClassId) {
        self.update_subqueue(class, |subqueue| subqueue.parked = None);
    }

    pub fn parked(&self) -> impl Iterator<Item = (ClassId, &Parked)> {
        self.parked.iter().filter_map(|class| Some((*class, self.subqueues.get(class)?.parked.as_ref()?)))
    }

    /// Records that no change up to `position` helps.
    pub fn seen(&mut self, class: ClassId, position: u64) {
        if let Some(parked) = self.subqueues.get_mut(&class).and_then(|subqueue| subqueue.parked.as_mut()) {
            parked.seen = position;
        }
    }

    /// The next pod that may need a report. The order is round-robin, so no pod starves if messages change faster than
    /// they can be written.
    pub fn next_unreported(&mut self) -> Option<PodId> {
        let after = self.last_reported.and_then(|last| self.unreported.range((Excluded(last), Unbounded)).next());
        let next = after.or(self.unreported.first()).copied()?;
        self.unreported.remove(&next);
        self.last_reported = Some(next);
        Some(next)
    }

    /// The unschedulable message of a parked class.
    pub fn message(&self, class: ClassId) -> Option<&Arc<str>> {
        Some(&self.subqueues.get(&class)?.parked.as_ref()?.message)
    }

    pub fn add_later(&mut self, retry_at: Duration, pod: PodId) {
        self.in_backoff.insert((retry_at, pod));
    }

    pub fn remove_later(&mut self, retry_at: Duration, pod: PodId) {
        self.in_backoff.remove(&(retry_at, pod));
    }

    /// The next pod whose backoff has expired.
    pub fn due(&self, now: Duration) -> Option<PodId> {
        self.in_backoff.first().filter(|(retry_at, _)| *retry_at <= now).map(|(_, pod)| *pod)
    }

    /// When there is next work without a new change. Zero means now.
    pub fn next_due(&self, log_end: u64) -> Option<Duration> {
        if !self.ready.is_empty() || !self.unreported.is_empty() {
            return Some(Duration::ZERO);
        }
        let parked =
            self.parked().map(|(_, parked)| if parked.seen == log_end { parked.at_latest } else { parked.not_before });
        parked.chain(self.in_backoff.first().map(|(retry_at, _)| *retry_at)).min()
    }

    /// The number of pending pods and of parked classes.
    pub fn depth(&self) -> (usize, usize) {
        let queued: usize = self.subqueues.values().map(|subqueue| subqueue.pods.len()).sum();
        (queued + self.in_backoff.len(), self.parked.len())
    }

    #[cfg(test)]
    pub fn names(&self) -> BTreeSet<String> {
        self.subqueues.values().flat_map(|subqueue| subqueue.pods.iter().map(|entry| entry.key.to_string())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Id;

    /// A queue entry without a real pod.
    fn arrival(created_s: i64, name: &str, pod: u32) -> Arrival {
        Arrival { created_s, key: Arc::new(Key::new("d", name)), pod: Id::new(pod) }
    }

    #[test]
    fn orders_by_priority_then_age_then_name() {
        let mut queue = Queue::default();
        let low = Id::new(0);
        let high = Id::new(1);
        let other = Id::new(2);

        for (class, priority, created, name, pod) in
            [(low, 0, 1, "old", 0), (low, 0, 3, "new", 1), (other, 0, 2, "b", 2), (high, 5, 9, "urgent", 3)]
        {
            queue.add(class, priority, arrival(created, name, pod));
        }

        let mut check = |class: ClassId, next: &Arrival| {
            assert_eq!(queue.first(), Some((class, next.pod)));
            queue.remove(class, next);
        };

        check(high, &arrival(9, "urgent", 3));
        check(low, &arrival(1, "old", 0));
        check(other, &arrival(2, "b", 2));
        check(low, &arrival(3, "new", 1));
        assert_eq!((queue.first(), queue.depth()), (None, (0, 0)));
    }

    #[test]
    fn parked_class_backs_off_after_each_failed_retry() {
        let mut queue = Queue::default();
        let class = Id::new(0);
        queue.add(class, 0, arrival(0, "p", 0));
        let mut delays = Vec::new();

        for _ in 0..6 {
            queue.park(class, Duration::ZERO, 7, None, "why".into());
            assert_eq!(queue.first(), None);
            queue.unreported.clear();
            assert_eq!(queue.next_due(7), Some(PARKED_MAX));
            delays.push(queue.next_due(8).unwrap().as_secs());
            queue.unpark(class);
        }

        assert_eq!(delays, [0, 1, 2, 4, 8, 10]);
        queue.placed(class);
        queue.park(class, Duration::ZERO, 7, None, "why".into());
        queue.add(class, 0, arrival(1, "behind", 1));
        assert_eq!((queue.first(), queue.message(class).map(|m| &**m)), (None, Some("why")));

        let mut reported = Vec::new();
        for _ in 0..3 {
            reported.extend(queue.next_unreported());
            queue.unpark(class);
            // The message changes before all pods have been reported.
            queue.park(class, Duration::ZERO, 7, None, "another".into());
        }

        assert_eq!(reported, [Id::new(0), Id::new(1), Id::new(0)]);
    }
}

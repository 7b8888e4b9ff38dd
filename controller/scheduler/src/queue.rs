//! The pods that wait, in order: higher priorities first, then the older.
//!
//! Equal pods stand in one line, and lines are what is sorted. When the first of a line fits nowhere, none behind it does, so the whole line is parked
//! until there is news that could help, at the latest after [`PARKED_MAX`]. News that turned out to be no help makes the line wait a little longer
//! before it looks at the next. A single pod that was refused elsewhere (its binding failed) waits by itself.

use crate::ids::{ClassId, IdMap, PodId};
use skiff_view::Key;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

/// A line is tried again after this even without news (kube-scheduler's `podMaxInUnschedulablePodsDuration`).
pub const PARKED_MAX: Duration = Duration::from_secs(300);
/// kube-scheduler's `podInitialBackoffSeconds` and `podMaxBackoffSeconds`, by their defaults.
const BACK_OFF_MIN: Duration = Duration::from_secs(1);
const BACK_OFF_MAX: Duration = Duration::from_secs(10);

/// How long to wait after so many failures in a row; after none, not at all.
pub fn back_off(failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        n => (BACK_OFF_MIN * 2u32.saturating_pow((n - 1).min(8))).min(BACK_OFF_MAX),
    }
}

/// A pod's place in its line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    pub created_s: i64,
    pub key: Arc<Key>,
    pub pod: PodId,
}

/// Why and until when a line waits.
#[derive(Debug)]
pub struct Parked {
    pub message: Arc<str>,
    /// How far the changes were read, none of which helps.
    pub seen: u64,
    pub not_before: Duration,
    pub at_latest: Duration,
}

#[derive(Debug, Default)]
struct Line {
    priority: i32,
    pods: BTreeSet<Arrival>,
    parked: Option<Parked>,
    /// News in a row that were no help.
    vain: u32,
}

#[derive(Debug, Default)]
pub struct Queue {
    lines: IdMap<ClassId, Line>,
    /// The lines that are not parked, by their first pods.
    ready: BTreeSet<(Reverse<i32>, Arrival, ClassId)>,
    parked: BTreeSet<ClassId>,
    /// Pods that may not have heard yet why they wait, and the one that was asked about last.
    untold: BTreeSet<PodId>,
    asked: Option<PodId>,
    /// Pods that wait by themselves until a time.
    later: BTreeSet<(Duration, PodId)>,
}

impl Queue {
    fn change(&mut self, class: ClassId, change: impl FnOnce(&mut Line)) {
        let line = self.lines.entry(class).or_default();
        let head = |line: &Line| Some((Reverse(line.priority), line.pods.first()?.clone(), class));
        let before = head(line).filter(|_| line.parked.is_none());
        change(line);
        let after = head(line).filter(|_| line.parked.is_none());
        if line.parked.is_some() && !line.pods.is_empty() {
            self.parked.insert(class);
        } else {
            self.parked.remove(&class);
        }
        if line.pods.is_empty() {
            self.lines.remove(&class);
        }
        if before != after {
            before.map(|head| self.ready.remove(&head));
            after.map(|head| self.ready.insert(head));
        }
    }

    pub fn add(&mut self, class: ClassId, priority: i32, arrival: Arrival) {
        let pod = arrival.pod;
        self.change(class, |line| {
            line.priority = priority;
            line.pods.insert(arrival);
        });
        if self.parked.contains(&class) {
            self.untold.insert(pod);
        }
    }

    pub fn remove(&mut self, class: ClassId, arrival: &Arrival) {
        self.change(class, |line| {
            line.pods.remove(arrival);
        });
    }

    /// The pod whose turn it is.
    pub fn first(&self) -> Option<(ClassId, PodId)> {
        self.ready.first().map(|(_, arrival, class)| (*class, arrival.pod))
    }

    /// Whether others wait behind the first of a line.
    pub fn has_more(&self, class: ClassId) -> bool {
        self.lines.get(&class).is_some_and(|line| line.pods.len() > 1)
    }

    /// One of the line was placed.
    pub fn placed(&mut self, class: ClassId) {
        if let Some(line) = self.lines.get_mut(&class) {
            line.vain = 0;
        }
    }

    /// None of the line fits anywhere. Those that have not heard the message are told it.
    pub fn park(&mut self, class: ClassId, now: Duration, seen: u64, message: Arc<str>) {
        let mut untold = Vec::new();
        self.change(class, |line| {
            untold.extend(line.pods.iter().map(|a| a.pod));
            let not_before = now + back_off(line.vain);
            line.vain += 1;
            line.parked = Some(Parked { message, seen, not_before, at_latest: now + PARKED_MAX });
        });
        self.untold.extend(untold);
    }

    /// Something else than a node has changed that may help the parked lines which are `concerned`.
    pub fn hasten(&mut self, concerned: impl Fn(ClassId) -> bool) {
        for class in self.parked.iter().filter(|class| concerned(**class)) {
            if let Some(parked) = self.lines.get_mut(class).and_then(|line| line.parked.as_mut()) {
                parked.at_latest = parked.not_before;
            }
        }
    }

    pub fn unpark(&mut self, class: ClassId) {
        self.change(class, |line| line.parked = None);
    }

    pub fn parked(&self) -> impl Iterator<Item = (ClassId, &Parked)> {
        self.parked.iter().filter_map(|class| Some((*class, self.lines.get(class)?.parked.as_ref()?)))
    }

    /// None of the changes up to here helps.
    pub fn seen(&mut self, class: ClassId, position: u64) {
        if let Some(parked) = self.lines.get_mut(&class).and_then(|line| line.parked.as_mut()) {
            parked.seen = position;
        }
    }

    /// The next pod that may have to be told. They take turns: where the words change faster than all can be told, each still hears some of them.
    pub fn next_untold(&mut self) -> Option<PodId> {
        let after = self.asked.and_then(|last| self.untold.range((Excluded(last), Unbounded)).next());
        let next = after.or(self.untold.first()).copied()?;
        self.untold.remove(&next);
        self.asked = Some(next);
        Some(next)
    }

    /// Why the line of a class waits.
    pub fn message(&self, class: ClassId) -> Option<&Arc<str>> {
        Some(&self.lines.get(&class)?.parked.as_ref()?.message)
    }

    pub fn add_later(&mut self, at: Duration, pod: PodId) {
        self.later.insert((at, pod));
    }

    pub fn remove_later(&mut self, at: Duration, pod: PodId) {
        self.later.remove(&(at, pod));
    }

    /// The next pod whose own time has come.
    pub fn due(&self, now: Duration) -> Option<PodId> {
        self.later.first().filter(|(at, _)| *at <= now).map(|(_, pod)| *pod)
    }

    /// When there is something to do, if no news comes: zero for at once.
    pub fn next_due(&self, log_end: u64) -> Option<Duration> {
        if !self.ready.is_empty() || !self.untold.is_empty() {
            return Some(Duration::ZERO);
        }
        let parked = self.parked().map(|(_, p)| if p.seen == log_end { p.at_latest } else { p.not_before });
        parked.chain(self.later.first().map(|(at, _)| *at)).min()
    }

    /// How many pods wait in lines, and how many lines are parked.
    pub fn depth(&self) -> (usize, usize) {
        (self.lines.values().map(|l| l.pods.len()).sum::<usize>() + self.later.len(), self.parked.len())
    }

    #[cfg(test)]
    pub fn names(&self) -> BTreeSet<String> {
        self.lines.values().flat_map(|l| l.pods.iter().map(|a| a.key.to_string())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Id;

    /// A place in a line without a pod behind it.
    fn arrival(created_s: i64, name: &str, pod: u32) -> Arrival {
        Arrival { created_s, key: Arc::new(Key::new("d", name)), pod: Id::new(pod) }
    }

    #[test]
    fn priority_then_age_then_name() {
        let mut queue = Queue::default();
        let (low, high, other) = (Id::new(0), Id::new(1), Id::new(2));
        for (class, priority, created, name, pod) in
            [(low, 0, 1, "old", 0), (low, 0, 3, "new", 1), (other, 0, 2, "b", 2), (high, 5, 9, "urgent", 3)]
        {
            queue.add(class, priority, arrival(created, name, pod));
        }
        let mut check = |class: ClassId, gone: &Arrival| {
            assert_eq!(queue.first(), Some((class, gone.pod)));
            queue.remove(class, gone);
        };
        check(high, &arrival(9, "urgent", 3));
        check(low, &arrival(1, "old", 0));
        check(other, &arrival(2, "b", 2));
        check(low, &arrival(3, "new", 1));
        assert_eq!((queue.first(), queue.depth()), (None, (0, 0)));
    }

    #[test]
    fn a_parked_line_waits_longer_after_each_vain_news() {
        let mut queue = Queue::default();
        let class = Id::new(0);
        queue.add(class, 0, arrival(0, "p", 0));
        let mut waits = Vec::new();
        for _ in 0..6 {
            queue.park(class, Duration::ZERO, 7, "why".into());
            assert_eq!(queue.first(), None);
            queue.untold.clear();
            assert_eq!(queue.next_due(7), Some(PARKED_MAX));
            waits.push(queue.next_due(8).unwrap().as_secs());
            queue.unpark(class);
        }
        assert_eq!(waits, [0, 1, 2, 4, 8, 10]);
        queue.placed(class);
        queue.park(class, Duration::ZERO, 7, "why".into());
        queue.add(class, 0, arrival(1, "behind", 1));
        assert_eq!((queue.first(), queue.message(class).map(|m| &**m)), (None, Some("why")));
        let mut told = Vec::new();
        for _ in 0..3 {
            told.extend(queue.next_untold());
            queue.unpark(class);
            // Everybody has to be told anew before all have been.
            queue.park(class, Duration::ZERO, 7, "another".into());
        }
        assert_eq!(told, [Id::new(0), Id::new(1), Id::new(0)]);
    }
}

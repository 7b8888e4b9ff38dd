//! Drives one controller's work queue, so that a key is never reconciled concurrently or before the view shows its last
//! writes. The `worker` plans them, and its task executes the writes.
//!
//! A key is in one state at a time:
//!
//! ```text
//!            added                 next                  writes
//!   (idle) ─────────► ready ─────────────────► planned ─────────► acting
//!      ▲                                                             │ wrote
//!      │                                                             ▼
//!      └───────────────────────────────────────────────── waits for the view to show its writes
//! ```
//!
//! A key is never reconciled concurrently with itself, or from a view that lacks its own writes. A key added while it
//! is busy is requeued afterwards.

use crate::counts::Counts;
use crate::queue::Queue;
use jiff::Timestamp;
use skiff_types::bug;
use skiff_view::Key;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of keys per controller with writes in flight.
const IN_FLIGHT_KEYS_MAX: usize = 64;

/// The result of a key's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The view must reach this revision before the key is planned again.
    pub revision: u64,
    pub failed: bool,
}

struct BusyKey {
    phase: Phase,
    /// The key was added again while busy.
    should_requeue: bool,
    since: Timestamp,
}

#[derive(PartialEq)]
enum Phase {
    Planning,
    Acting,
    /// Waiting for the view to catch up.
    Waiting,
}

/// Tracks the state of every key of one controller.
#[derive(Default)]
pub struct Runner {
    queue: Queue,
    busy: HashMap<Key, BusyKey>,
    acting: usize,
    /// Keys waiting for the view, by required revision.
    waiting: BTreeMap<u64, Vec<Key>>,
    revision: u64,
    pub counts: Counts,
}

impl Runner {
    /// Creates an empty runner that continues from `counts`.
    pub fn with_counts(counts: Counts) -> Runner {
        Runner { counts, ..Default::default() }
    }

    /// Enqueues the key.
    pub fn add(&mut self, key: Key, now: Timestamp) {
        match self.busy.get_mut(&key) {
            Some(busy) if !bug!("equal_keys_at_once") => busy.should_requeue = !bug!("news_lost_while_busy"),
            _ => {
                if self.queue.add(key, now) {
                    self.counts.adds += 1;
                }
            }
        }
    }

    /// The next key to plan, or None if none is ready or too many are in flight. The caller must report the result with
    /// [`Runner::settled`], [`Runner::failed`], or [`Runner::start_writes`] followed by [`Runner::wrote`].
    pub fn next(&mut self, now: Timestamp) -> Option<Key> {
        while let Some(key) = self.queue.pop_due(now) {
            self.add(key, now);
        }

        if self.acting >= IN_FLIGHT_KEYS_MAX {
            return None;
        }

        let (key, ready_at) = self.queue.pop()?;
        self.busy.insert(key.clone(), BusyKey { phase: Phase::Planning, should_requeue: false, since: now });
        self.counts.plans += 1;
        self.counts.queued.observe(now.duration_since(ready_at));

        Some(key)
    }

    /// Records that the plan has no writes.
    pub fn settled(&mut self, key: &Key, again_at: Option<Timestamp>, now: Timestamp) {
        self.queue.succeeded(key);
        self.requeue_at(key, again_at);
        self.observe(key, now);
        self.mark_idle(key, now);
    }

    /// Records that planning failed.
    pub fn failed(&mut self, key: &Key, now: Timestamp) {
        self.retry(key, now);
        self.observe(key, now);
        self.mark_idle(key, now);
    }

    /// Records that the plan's writes have started.
    pub fn start_writes(&mut self, key: &Key, again_at: Option<Timestamp>) {
        if let Some(busy) = self.busy.get_mut(key) {
            busy.phase = Phase::Acting;
            self.acting += 1;
            self.counts.writing_plans += 1;
            self.requeue_at(key, again_at);
        }
    }

    /// Records that the plan's writes have finished.
    pub fn wrote(&mut self, key: &Key, outcome: Outcome, now: Timestamp) {
        match self.busy.get_mut(key) {
            Some(busy) if busy.phase == Phase::Acting => busy.phase = Phase::Waiting,
            _ => return,
        }

        self.acting = self.acting.saturating_sub(1);
        self.observe(key, now);
        if outcome.failed {
            self.retry(key, now);
        } else {
            self.queue.succeeded(key);
        }

        if outcome.revision <= self.revision || bug!("plans_from_an_old_view") {
            self.mark_idle(key, now);
        } else {
            self.waiting.entry(outcome.revision).or_default().push(key.clone());
        }
    }

    /// Records that the view has reached `revision`.
    pub fn reached(&mut self, revision: u64, now: Timestamp) {
        self.revision = self.revision.max(revision);
        while let Some(first) = self.waiting.first_entry()
            && *first.key() <= self.revision
        {
            for key in first.remove().iter() {
                self.mark_idle(key, now);
            }
        }
    }

    /// Whether any key is waiting for the view to catch up.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The earliest time at which [`Runner::next`] may return a key without a new change.
    pub fn next_due(&mut self) -> Option<Timestamp> {
        self.queue.next_due()
    }

    /// The number of ready keys and of keys with writes in flight.
    pub fn load(&self) -> (usize, usize) {
        (self.queue.len(), self.acting)
    }

    fn requeue_at(&mut self, key: &Key, deadline: Option<Timestamp>) {
        if let Some(deadline) = deadline.filter(|_| !bug!("look_again_forgotten")) {
            self.queue.add_at(key.clone(), deadline);
        }
    }

    fn retry(&mut self, key: &Key, now: Timestamp) {
        self.counts.retries += 1;
        if bug!("retry_forgotten") {
            return;
        }
        self.queue.failed(key.clone(), now);
    }

    fn observe(&mut self, key: &Key, now: Timestamp) {
        if let Some(busy) = self.busy.get(key) {
            self.counts.worked.observe(now.duration_since(busy.since));
        }
    }

    /// Marks the key idle, and requeues it if it was added while busy.
    fn mark_idle(&mut self, key: &Key, now: Timestamp) {
        if self.busy.remove(key).is_some_and(|busy| busy.should_requeue) {
            self.add(key.clone(), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script. Each step is paired with the keys expected to be planned next. Uppercase keys start writes at
    /// once, and lowercase keys have no writes.
    ///
    /// | step | meaning |
    /// |---|---|
    /// | `add a B` | add these keys |
    /// | `wrote B 7` | B's writes finished, the last at revision 7 |
    /// | `lost B 7` | the same, but one failed |
    /// | `view 7` | the view reached revision 7 |
    /// | `wait 50` | 50 milliseconds pass |
    fn check(script: &[(&str, &str)]) {
        let mut runner = Runner::default();
        let mut millis = 0;

        for (line, expected) in script {
            let words: Vec<_> = line.split(' ').collect();
            let number = |n: usize| words[n].parse::<u64>().unwrap();
            let mut now = Timestamp::from_millisecond(millis).unwrap();

            match words[0] {
                "add" => words[1..].iter().for_each(|name| runner.add(Key::new("", *name), now)),
                "wrote" | "lost" => {
                    let outcome = Outcome { revision: number(2), failed: words[0] == "lost" };
                    runner.wrote(&Key::new("", words[1]), outcome, now);
                }
                "view" => runner.reached(number(1), now),
                "wait" => {
                    millis += number(1) as i64;
                    now = Timestamp::from_millisecond(millis).unwrap();
                }
                other => panic!("{other}"),
            }

            let mut planned = Vec::new();
            while let Some(key) = runner.next(now) {
                match key.name.to_uppercase() == key.name {
                    true => runner.start_writes(&key, None),
                    false => runner.settled(&key, None, now),
                }
                planned.push(key.name);
            }

            assert_eq!(planned.join(" "), *expected, "{line:?} of {script:?}");
        }
    }

    #[test]
    fn only_different_keys_run_concurrently() {
        check(&[("add a b a", "a b"), ("add a", "a")]);
        check(&[("add A B", "A B"), ("add A", ""), ("wrote B 0", ""), ("wrote A 0", "A")]);
        check(&[("add A", "A"), ("add A A A", ""), ("wrote A 0", "A"), ("wrote A 0", "")]);
    }

    #[test]
    fn key_waits_only_for_its_own_writes() {
        check(&[("add A", "A"), ("wrote A 7", ""), ("add A", ""), ("view 6", ""), ("add B", "B"), ("view 7", "A")]);
        check(&[("view 7", ""), ("add A", "A"), ("wrote A 7", ""), ("add A", "A")]);

        // The change from its own write can arrive before or after the view's revision advances.
        check(&[("add A", "A"), ("add A", ""), ("wrote A 7", ""), ("view 9", "A")]);
        check(&[("add A", "A"), ("wrote A 7", ""), ("view 9", ""), ("add A", "A")]);
        check(&[
            ("add A B C", "A B C"),
            ("wrote A 9", ""),
            ("wrote B 7", ""),
            ("wrote C 8", ""),
            ("add A B C", ""),
            ("view 8", "B C"),
            ("view 9", "A"),
        ]);
    }

    #[test]
    fn failure_waits_for_backoff_and_successful_writes() {
        check(&[
            ("add A", "A"),
            ("lost A 0", ""),
            ("wait 49", ""),
            ("wait 1", "A"),
            ("lost A 0", ""),
            ("wait 99", ""),
            ("wait 1", "A"),
        ]);
        check(&[("add A", "A"), ("lost A 7", ""), ("wait 60", ""), ("view 7", "A")]);
        check(&[("add A", "A"), ("lost A 7", ""), ("view 7", ""), ("wait 60", "A")]);

        // A change bypasses the backoff.
        check(&[("add A", "A"), ("lost A 0", ""), ("add A", "A"), ("wrote A 0", ""), ("wait 99", "")]);
    }

    #[test]
    fn limits_keys_in_flight() {
        let mut runner = Runner::default();
        let now = Timestamp::UNIX_EPOCH;
        (0..200).for_each(|n| runner.add(Key::new("", n.to_string()), now));

        let begin = |runner: &mut Runner| -> Vec<Key> {
            let mut started = Vec::new();
            while let Some(key) = runner.next(now) {
                runner.start_writes(&key, None);
                started.push(key);
            }
            started
        };

        let first = begin(&mut runner);
        assert_eq!((first.len(), runner.load()), (IN_FLIGHT_KEYS_MAX, (200 - IN_FLIGHT_KEYS_MAX, IN_FLIGHT_KEYS_MAX)));
        runner.wrote(&first[0], Outcome { revision: 9, failed: false }, now);
        assert_eq!(begin(&mut runner).len(), 1, "a key that waits for the view is not in flight");
    }

    #[test]
    fn plan_sets_requeue_time() {
        let mut runner = Runner::default();
        let key = Key::new("", "a");
        let at = |millis| Timestamp::from_millisecond(millis).unwrap();
        runner.add(key.clone(), at(0));

        assert_eq!(runner.next(at(0)), Some(key.clone()));
        runner.start_writes(&key, Some(at(30)));

        // The deadline passes while writes are in flight.
        assert_eq!((runner.next_due(), runner.next(at(30))), (Some(at(30)), None));
        runner.wrote(&key, Outcome { revision: 0, failed: false }, at(40));
        assert_eq!(runner.next(at(40)), Some(key.clone()));

        runner.settled(&key, Some(at(90)), at(40));
        assert_eq!((runner.next(at(89)), runner.next(at(90))), (None, Some(key)));
    }

    /// Deterministic pseudo-random numbers.
    fn random_below(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut random = skiff_test_support::Random::new(seed);
        move |end| random.below(end)
    }

    /// In any order of events, a key with in-flight or unobserved writes is not planned, and every added key is
    /// eventually planned.
    #[test]
    fn no_key_runs_concurrently_or_is_lost() {
        for seed in 0..300 {
            let mut runner = Runner::default();
            let mut random_below = random_below(seed);
            let mut millis = 0;
            let mut observed = 0;
            let mut written = 0;

            // Keys with writes in flight, and keys waiting for a revision.
            let (mut in_flight, mut unobserved): (Vec<Key>, Vec<(Key, u64)>) = Default::default();
            let mut unplanned: std::collections::BTreeSet<Key> = Default::default();

            for step in 0..400 {
                let at = |millis| Timestamp::from_millisecond(millis).unwrap();
                let is_draining = step >= 300;
                match random_below(5) {
                    0 | 1 if !is_draining => {
                        let key = Key::new("", random_below(8).to_string());
                        unplanned.insert(key.clone());
                        runner.add(key, at(millis));
                    }
                    2 if !in_flight.is_empty() => {
                        let key = in_flight.swap_remove(random_below(in_flight.len() as u64) as usize);
                        written += random_below(3);
                        let failed = random_below(3) == 0 && !is_draining;
                        if failed {
                            unplanned.insert(key.clone());
                        }
                        unobserved.push((key.clone(), written));
                        runner.wrote(&key, Outcome { revision: written, failed }, at(millis));
                    }
                    3 => {
                        observed = written.min(observed + random_below(3));
                        runner.reached(observed, at(millis));
                    }
                    _ => millis += random_below(200) as i64,
                }
                unobserved.retain(|(_, revision)| *revision > observed);
                while let Some(key) = runner.next(at(millis)) {
                    let mut busy = in_flight.iter().chain(unobserved.iter().map(|(key, _)| key));
                    assert!(!busy.any(|other| *other == key), "{key} in seed {seed}, step {step}");
                    unplanned.remove(&key);
                    match random_below(3) {
                        0 => runner.settled(&key, None, at(millis)),
                        _ => {
                            runner.start_writes(&key, None);
                            in_flight.push(key);
                        }
                    }
                }
            }

            for round in 0..100 {
                let now = Timestamp::from_millisecond(millis + 10_000 * (round + 1)).unwrap();
                in_flight
                    .drain(..)
                    .for_each(|key| runner.wrote(&key, Outcome { revision: written, failed: false }, now));
                runner.reached(written, now);
                while let Some(key) = runner.next(now) {
                    unplanned.remove(&key);
                    runner.settled(&key, None, now);
                }
            }

            assert!(unplanned.is_empty(), "{unplanned:?} in seed {seed}");
            assert_eq!((runner.load(), runner.is_waiting(), runner.busy.len()), ((0, 0), false, 0), "seed {seed}");
        }
    }
}

//! Deduplicating, rate-limited work queue with delayed keys.
//!
//! A key is queued at most once, in FIFO order. It has at most one deadline: the earliest requested since it was last
//! planned. Planning clears the deadline, because each plan sets its own. Failed keys are requeued with exponential
//! backoff, and all retries share a rate limit to protect an overloaded store.
//!
//! The queue has no clock: callers pass the current time.

use jiff::{SignedDuration, Timestamp};
use skiff_view::Key;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};

/// Backoff after a key's first failure. It doubles with each further failure.
const RETRY_MIN: SignedDuration = SignedDuration::from_millis(50);
const RETRY_MAX: SignedDuration = SignedDuration::from_secs(5);
/// After this many doublings the backoff has reached [`RETRY_MAX`].
const DOUBLINGS_MAX: u32 = 10;
/// Minimum average interval between retries, across all keys.
const RETRY_EVERY: SignedDuration = SignedDuration::from_millis(10);
/// Burst allowance of the retry rate limit: 100 retries.
const RETRY_BURST: SignedDuration = SignedDuration::from_secs(1);
/// Superseded deadlines are purged when they exceed twice the number of keys by this much.
const STALE_MAX: usize = 32;
/// The capacity, in keys, that an idle queue retains.
const IDLE_CAPACITY: usize = 32;

/// The work queue of one controller.
#[derive(Default)]
pub struct Queue {
    /// Each key with the time it became ready.
    ready: VecDeque<(Key, Timestamp)>,
    queued: HashSet<Key>,
    /// May contain superseded deadlines. Only those in `deadlines` are valid.
    deadline_heap: BinaryHeap<Reverse<(Timestamp, Key)>>,
    deadlines: HashMap<Key, Timestamp>,
    failures: HashMap<Key, u32>,
    retries: RateLimiter,
}

impl Queue {
    /// Appends a key. Returns false if it is already queued.
    pub fn add(&mut self, key: Key, now: Timestamp) -> bool {
        let is_new = self.queued.insert(key.clone());
        if is_new {
            self.ready.push_back((key, now));
        }
        is_new
    }

    /// Schedules the key for `deadline`, unless it has an earlier deadline.
    pub fn add_at(&mut self, key: Key, deadline: Timestamp) {
        if self.deadlines.get(&key).is_some_and(|existing| *existing <= deadline) {
            return;
        }
        self.deadlines.insert(key.clone(), deadline);
        self.deadline_heap.push(Reverse((deadline, key)));
        self.purge_superseded();
    }

    fn purge_superseded(&mut self) {
        if self.deadline_heap.len() > self.deadlines.len().saturating_mul(2).saturating_add(STALE_MAX) {
            self.deadline_heap =
                self.deadlines.iter().map(|(key, deadline)| Reverse((*deadline, key.clone()))).collect();
        }
    }

    /// Removes and returns a key whose deadline has passed.
    pub fn pop_due(&mut self, now: Timestamp) -> Option<Key> {
        let deadline = self.next_due()?;
        if deadline > now {
            return None;
        }
        let Reverse((_, key)) = self.deadline_heap.pop()?;
        self.deadlines.remove(&key);
        Some(key)
    }

    /// The earliest deadline.
    pub fn next_due(&mut self) -> Option<Timestamp> {
        loop {
            let Reverse((deadline, key)) = self.deadline_heap.peek()?;
            if self.deadlines.get(key) == Some(deadline) {
                return Some(*deadline);
            }
            self.deadline_heap.pop();
        }
    }

    /// Removes the oldest ready key and clears its deadline. Also returns when it became ready.
    pub fn pop(&mut self) -> Option<(Key, Timestamp)> {
        let (key, ready_at) = self.ready.pop_front()?;
        self.queued.remove(&key);
        self.deadlines.remove(&key);
        if self.ready.is_empty() {
            self.shrink();
        }
        Some((key, ready_at))
    }

    /// Releases the memory that a burst of keys allocated.
    fn shrink(&mut self) {
        self.purge_superseded();

        self.ready.shrink_to(IDLE_CAPACITY);
        self.queued.shrink_to(IDLE_CAPACITY);
        self.deadlines.shrink_to(IDLE_CAPACITY.max(2 * self.deadlines.len()));
        if self.deadline_heap.capacity() > IDLE_CAPACITY.max(4 * self.deadline_heap.len()) {
            self.deadline_heap.shrink_to(2 * self.deadline_heap.len());
        }
    }

    /// Requeues the key with backoff.
    pub fn failed(&mut self, key: Key, now: Timestamp) {
        let count = self.failures.entry(key.clone()).or_default();
        let backoff = (RETRY_MIN * 2i32.pow((*count).min(DOUBLINGS_MAX))).min(RETRY_MAX);
        *count = count.saturating_add(1);
        let backoff = backoff.max(self.retries.take(now));
        self.add_at(key, now.checked_add(backoff).unwrap_or(Timestamp::MAX));
    }

    /// Resets the key's backoff.
    pub fn succeeded(&mut self, key: &Key) {
        self.failures.remove(key);
    }

    /// The number of ready keys.
    pub fn len(&self) -> usize {
        self.ready.len()
    }
}

/// A time further ahead than this means that the clock was set back.
const RATE_AHEAD_MAX: SignedDuration = SignedDuration::from_secs(60);

/// A rate limiter with burst (GCRA). It stores the time at which all admitted requests would have passed at the steady
/// rate.
#[derive(Default)]
struct RateLimiter {
    steady_at: Option<Timestamp>,
}

impl RateLimiter {
    /// Admits one request and returns its delay.
    fn take(&mut self, now: Timestamp) -> SignedDuration {
        // A backward clock jump must not turn into a long delay.
        let steady_at = self.steady_at.filter(|steady_at| steady_at.duration_since(now) < RATE_AHEAD_MAX);
        let steady_at = steady_at.map_or(now, |steady_at| steady_at.max(now));
        self.steady_at = Some(steady_at.checked_add(RETRY_EVERY).unwrap_or(Timestamp::MAX));
        steady_at.duration_since(now).saturating_sub(RETRY_BURST).max(SignedDuration::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_millisecond(millis).unwrap()
    }

    /// Runs a script against a queue. Each step has a time, an operation, keys and a number.
    ///
    /// | operation | meaning |
    /// |---|---|
    /// | `add` | the key is ready |
    /// | `at` | schedule the key for the given number |
    /// | `fail`, `ok` | the key's result |
    /// | `look` | pop all due and ready keys and compare them with the keys |
    /// | `next` | compare the earliest deadline with the number |
    fn check(script: &[(i64, &str, &str, i64)]) {
        let mut queue = Queue::default();
        for line in script {
            let (now, operation, name, number) = *line;
            let key = Key::new("d", name);

            match operation {
                "add" => drop(queue.add(key, at(now))),
                "at" => queue.add_at(key, at(number)),
                "fail" => queue.failed(key, at(now)),
                "ok" => queue.succeeded(&key),
                "look" => {
                    while let Some(key) = queue.pop_due(at(now)) {
                        queue.add(key, at(now));
                    }
                    let popped: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(key, _)| key.name).collect();
                    assert_eq!(popped.join(" "), name, "{line:?} of {script:?}");
                }
                "next" => assert_eq!(queue.next_due(), Some(at(number)), "{line:?} of {script:?}"),
                other => panic!("{other}"),
            }
        }
    }

    #[test]
    fn deduplicates_keys_in_fifo_order() {
        check(&[(0, "add", "a", 0), (0, "add", "b", 0), (1, "add", "a", 0), (1, "look", "a b", 0), (1, "look", "", 0)]);
        check(&[(0, "add", "a", 0), (0, "look", "a", 0), (0, "add", "a", 0), (0, "look", "a", 0)]);
    }

    #[test]
    fn earliest_deadline_wins_and_pop_clears_it() {
        check(&[
            (0, "at", "a", 50),
            (0, "at", "a", 20),
            (0, "next", "", 20),
            (19, "look", "", 0),
            (20, "look", "a", 0),
        ]);
        check(&[(0, "at", "a", 20), (0, "at", "a", 50), (20, "look", "a", 0), (60, "look", "", 0)]);
        check(&[(0, "at", "a", 30), (0, "at", "b", 20), (0, "at", "c", 10), (30, "look", "c b a", 0)]);

        // The key becomes ready before its deadline, which clears the deadline.
        check(&[(0, "at", "a", 50), (10, "add", "a", 0), (10, "look", "a", 0), (60, "look", "", 0)]);
        check(&[
            (0, "at", "a", 50),
            (10, "add", "a", 0),
            (10, "look", "a", 0),
            (10, "at", "a", 70),
            (60, "next", "", 70),
        ]);
    }

    #[test]
    fn backoff_doubles_to_five_seconds_and_resets_on_success() {
        let delays = [50, 100, 200, 400, 800, 1600, 3200, 5000, 5000];
        let mut script = Vec::new();
        let mut now = 0;

        for backoff in delays {
            script.extend([(now, "fail", "a", 0), (now, "next", "", now + backoff)]);
            now += backoff;
            script.push((now, "look", "a", 0));
        }

        script.extend([(now, "ok", "a", 0), (now, "fail", "a", 0), (now, "next", "", now + 50)]);
        check(&script);
    }

    #[test]
    fn retries_share_a_rate_limit() {
        let delays = |count: i64, now: i64, queue: &mut Queue| -> Vec<i64> {
            let mut delays = Vec::new();
            for n in 0..count {
                let key = Key::new("d", format!("{now}-{n}"));
                queue.failed(key.clone(), at(now));
                delays.push(queue.deadlines[&key].duration_since(at(now)).as_millis() as i64);
            }
            delays
        };

        let mut queue = Queue::default();
        let first = delays(300, 0, &mut queue);
        assert_eq!((first[0], first[100], first[105], first[106], first[299]), (50, 50, 50, 60, 1990));

        // Unused capacity accumulates up to the burst.
        assert_eq!(delays(101, 60_000, &mut queue)[100], 50);
    }

    #[test]
    fn purges_superseded_deadlines() {
        let mut queue = Queue::default();
        for n in 0..100_000 {
            queue.add_at(Key::new("d", "a"), at(1_000_000 - n));
        }

        assert!(queue.deadline_heap.len() <= STALE_MAX + 2, "{}", queue.deadline_heap.len());
        assert_eq!(queue.next_due(), Some(at(900_001)));
    }

    #[test]
    fn a_burst_leaves_no_memory_behind_an_earlier_deadline() {
        let mut queue = Queue::default();
        queue.add_at(Key::new("d", "stays"), at(1));
        for number in 0..5000 {
            let key = Key::new("d", number.to_string());
            queue.add_at(key.clone(), at(3_600_000));
            queue.add(key, at(0));
        }

        assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 5000);

        let capacities = [
            queue.ready.capacity(),
            queue.queued.capacity(),
            queue.deadlines.capacity(),
            queue.deadline_heap.capacity(),
        ];
        assert!(capacities.iter().all(|keys| *keys <= 2 * IDLE_CAPACITY), "{capacities:?}");
        assert_eq!(queue.pop_due(at(1)), Some(Key::new("d", "stays")));
    }
}

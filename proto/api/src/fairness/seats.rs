//! Concurrency accounting for API Priority and Fairness: each executing request holds one seat.
//!
//! Each priority level has a share of the seats, lends unused ones, and gets them back when the borrowing requests
//! finish.

use super::level::Limits;
use super::queues::Queues;
use std::time::Duration;

/// Seats and queued requests. `W` is the handle used to wake a queued request.
#[derive(Debug)]
pub struct Seats<W> {
    levels: Vec<LevelState<W>>,
    /// Indices in `levels` of the currently configured levels.
    configured: Vec<usize>,
    last_id: u64,
}

/// A priority level's runtime state. Its index is stable across reconfiguration until its requests finish.
#[derive(Debug)]
struct LevelState<W> {
    name: String,
    limits: Limits,
    in_use: u32,
    queues: Queues<W>,
}

/// The seat of an executing request. It must be returned with [`Seats::release`].
#[derive(Debug, PartialEq, Eq)]
pub struct Seat {
    level: usize,
    /// The queue that the request waited in, if any.
    queue: Option<usize>,
}

/// Identifies a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    level: usize,
    queue: usize,
    id: u64,
}

/// Dispatched requests with their seats. The caller must wake them.
pub type Dispatched<W> = Vec<(W, Seat)>;

impl<W> Default for Seats<W> {
    fn default() -> Self {
        Seats { levels: Vec::new(), configured: Vec::new(), last_id: 0 }
    }
}

impl<W> Seats<W> {
    /// Replaces the configured levels (see [`super::Classifier::limits`]).
    pub fn configure(&mut self, levels: Vec<(String, Limits)>) -> Dispatched<W> {
        // Requests in a removed level drain using borrowed seats.
        for state in &mut self.levels {
            state.limits = Limits { max: u32::MAX, ..Limits::default() };
        }
        self.configured.clear();

        for (name, limits) in levels {
            let is_free = |state: &LevelState<W>| state.in_use == 0 && state.queues.waiting() == 0;
            let existing = self.levels.iter().position(|state| state.name == name);
            let unused = |(index, state): (usize, &LevelState<W>)| {
                (is_free(state) && !self.configured.contains(&index)).then_some(index)
            };
            let index = match existing.or_else(|| self.levels.iter().enumerate().find_map(unused)) {
                Some(index) => index,
                None => {
                    self.levels.push(LevelState { name: String::new(), limits, in_use: 0, queues: Queues::default() });
                    self.levels.len() - 1
                }
            };

            let state = &mut self.levels[index];
            state.name = name;
            state.limits = limits;
            self.configured.push(index);
        }

        self.dispatch()
    }

    /// Takes a seat if one is free and no request is queued.
    pub fn take(&mut self, level: usize) -> Option<Seat> {
        let level = *self.configured.get(level)?;
        let is_free = self.levels[level].queues.waiting() == 0 && self.has_capacity(level);
        if !is_free {
            return None;
        }

        self.levels[level].in_use += 1;
        Some(Seat { level, queue: None })
    }

    /// Queues a request. Returns `waiter` if the level does not queue or the queue is full.
    pub fn enqueue(&mut self, level: usize, flow: u64, waiter: W) -> Result<QueuePosition, W> {
        let Some(level) = self.configured.get(level).copied() else { return Err(waiter) };
        self.last_id += 1;
        let id = self.last_id;
        let state = &mut self.levels[level];
        let Limits { queues, hand_size, queue_length_max, .. } = state.limits;
        let queue = state.queues.push(flow, (queues, hand_size, queue_length_max), id, waiter)?;
        Ok(QueuePosition { level, queue, id })
    }

    /// Removes a cancelled request from its queue. Returns false if it was already dispatched.
    pub fn withdraw(&mut self, position: QueuePosition) -> bool {
        self.levels[position.level].queues.remove(position.queue, position.id)
    }

    /// Releases a seat that was held for `duration` and returns the requests dispatched as a result.
    pub fn release(&mut self, seat: Seat, duration: Duration) -> Dispatched<W> {
        let state = &mut self.levels[seat.level];
        state.in_use = state.in_use.saturating_sub(1);
        if let Some(queue) = seat.queue {
            state.queues.charge(queue, duration);
        }
        self.dispatch()
    }

    /// Whether the level can take another seat, either its own or a borrowed one.
    fn has_capacity(&self, level: usize) -> bool {
        let LevelState { limits, in_use, .. } = &self.levels[level];
        if *in_use < limits.reserved {
            return true;
        }
        let total_seats: u64 = self.levels.iter().map(|state| u64::from(state.limits.nominal)).sum();
        let committed_seats: u64 =
            self.levels.iter().map(|state| u64::from(state.in_use.max(state.limits.reserved))).sum();
        *in_use < limits.max && committed_seats < total_seats
    }

    /// Assigns free seats to queued requests, starting with the level that uses the least of its share.
    fn dispatch(&mut self) -> Dispatched<W> {
        let mut dispatched = Vec::new();
        while self.levels.iter().any(|state| state.queues.waiting() > 0) {
            let waiting = (0..self.levels.len())
                .filter(|index| self.levels[*index].queues.waiting() > 0 && self.has_capacity(*index));
            let utilization = |index: &usize| {
                let state = &self.levels[*index];
                u64::from(state.in_use) * 1000 / u64::from(state.limits.nominal.max(1))
            };
            let Some(level) = waiting.min_by_key(utilization) else { break };
            let state = &mut self.levels[level];
            let Some((queue, waiter)) = state.queues.pop() else { break };
            state.in_use += 1;
            dispatched.push((waiter, Seat { level, queue: Some(queue) }));
        }
        dispatched
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Duration = Duration::from_millis(1);

    fn limits(nominal: u32, reserved: u32, max: u32, queues: u32) -> Limits {
        Limits { nominal, reserved, max, queues, hand_size: 1, queue_length_max: 2 }
    }

    fn levels(named_limits: &[(&str, Limits)]) -> Vec<(String, Limits)> {
        named_limits.iter().map(|(name, limits)| (name.to_string(), *limits)).collect()
    }

    #[test]
    fn unused_seats_are_lent_and_reclaimed() {
        let mut seats: Seats<&str> = Seats::default();
        seats.configure(levels(&[("a", limits(2, 1, 9, 1)), ("b", limits(2, 1, 9, 0))]));
        let mut seats_of_a: Vec<Seat> = std::iter::from_fn(|| seats.take(0)).collect();

        assert_eq!(seats_of_a.len(), 3, "a has its own two seats and borrows one from b");
        let seat_of_b = seats.take(1).expect("b has one reserved seat");
        assert_eq!(seats.take(1), None, "a has borrowed the other seat");
        assert_eq!(seats.enqueue(1, 0, "b"), Err("b"), "b has no queues");

        let first = seats.enqueue(0, 0, "a4").expect("the request is queued");
        let second = seats.enqueue(0, 0, "a5").expect("the request is queued");
        assert_eq!(seats.enqueue(0, 0, "a6"), Err("a6"), "the queue is full");

        let dispatched = seats.release(seats_of_a.pop().expect("a seat"), MOMENT);
        assert_eq!(dispatched.iter().map(|(waiter, _)| *waiter).collect::<Vec<_>>(), ["a4"]);
        assert!(!seats.withdraw(first) && seats.withdraw(second));
        assert!(seats.release(seat_of_b, MOMENT).is_empty());
    }

    /// A freed seat goes to the level furthest below its share, not to the oldest request.
    #[test]
    fn freed_seat_goes_to_level_below_its_share() {
        let mut seats: Seats<&str> = Seats::default();
        seats.configure(levels(&[("a", limits(2, 0, 9, 1)), ("b", limits(2, 0, 9, 1))]));
        let mut seats_of_a: Vec<Seat> = std::iter::from_fn(|| seats.take(0)).collect();

        assert_eq!(seats_of_a.len(), 4);
        seats.enqueue(0, 0, "a").expect("the request is queued");
        seats.enqueue(1, 0, "b").expect("the request is queued");
        let mut next = || seats.release(seats_of_a.pop().expect("a seat"), MOMENT).remove(0).0;
        assert_eq!([next(), next()], ["b", "a"]);
    }

    #[test]
    fn reconfigures_levels_with_requests_in_flight() {
        let mut seats: Seats<&str> = Seats::default();
        let single_seat = limits(1, 1, 1, 1);
        seats.configure(levels(&[("a", single_seat), ("b", single_seat)]));
        let seat_of_a = seats.take(0).expect("a");
        let seat_of_b = seats.take(1).expect("b");
        seats.enqueue(1, 0, "waits in b").expect("the request is queued");
        // b has moved, a is removed and c is new.
        seats.configure(levels(&[("b", single_seat), ("c", single_seat)]));

        assert_eq!(seats.take(0), None, "b is still full");
        let seat_of_c = seats.take(1).expect("c");
        assert!(seats.release(seat_of_a, MOMENT).is_empty());
        assert_eq!(seats.release(seat_of_b, MOMENT).len(), 1);
        assert!(seats.release(seat_of_c, MOMENT).is_empty());

        // A level with no seats queues everything until it gets one.
        seats.configure(levels(&[("d", limits(0, 0, 0, 1))]));
        assert_eq!(seats.take(0), None);

        seats.enqueue(0, 0, "d").expect("the request is queued");
        assert_eq!(seats.configure(levels(&[("d", single_seat)])).len(), 1);
    }
}

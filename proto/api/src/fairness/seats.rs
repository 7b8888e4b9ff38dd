//! The seats of a server: a request under way has one. Each level has its part, lends what it does not need, and gets it back as soon as those who borrowed leave.

use super::level::Limits;
use super::queues::Queues;
use std::time::Duration;

/// The seats, and who waits for one. `W` is how those are told that they may begin.
#[derive(Debug)]
pub struct Seats<W> {
    levels: Vec<Held<W>>,
    /// Where the levels of the order that counts now are in `levels`.
    places: Vec<usize>,
    last_id: u64,
}

/// A level, with what it has under way. It keeps its place until that is over, whatever is configured meanwhile.
#[derive(Debug)]
struct Held<W> {
    name: String,
    limits: Limits,
    taken: u32,
    queues: Queues<W>,
}

/// The seat of a request that is under way; it must be given back by [`Seats::leave`].
#[derive(Debug, PartialEq, Eq)]
pub struct Seat {
    level: usize,
    /// Where it waited, if it did.
    queue: Option<usize>,
}

/// Where a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    level: usize,
    queue: usize,
    id: u64,
}

/// Those who waited, each with its seat: they are to be told.
pub type Begun<W> = Vec<(W, Seat)>;

impl<W> Default for Seats<W> {
    fn default() -> Self {
        Seats { levels: Vec::new(), places: Vec::new(), last_id: 0 }
    }
}

impl<W> Seats<W> {
    /// From now on these are the levels ([`super::Order::limits`]).
    pub fn configure(&mut self, levels: Vec<(String, Limits)>) -> Begun<W> {
        // What is under way in a level that is gone ends by what others lend.
        self.levels.iter_mut().for_each(|held| held.limits = Limits { most: u32::MAX, ..Limits::default() });
        self.places.clear();
        for (name, limits) in levels {
            let is_free = |held: &Held<W>| held.taken == 0 && held.queues.waiting() == 0;
            let same = self.levels.iter().position(|held| held.name == name);
            let unused = |(at, held): (usize, &Held<W>)| (is_free(held) && !self.places.contains(&at)).then_some(at);
            let place = match same.or_else(|| self.levels.iter().enumerate().find_map(unused)) {
                Some(place) => place,
                None => {
                    self.levels.push(Held { name: String::new(), limits, taken: 0, queues: Queues::default() });
                    self.levels.len() - 1
                }
            };
            let held = &mut self.levels[place];
            (held.name, held.limits) = (name, limits);
            self.places.push(place);
        }
        self.begin()
    }

    /// A seat, if one is free and nobody waits for it.
    pub fn take(&mut self, level: usize) -> Option<Seat> {
        let level = *self.places.get(level)?;
        let free = self.levels[level].queues.waiting() == 0 && self.has_room(level);
        free.then(|| {
            self.levels[level].taken += 1;
            Seat { level, queue: None }
        })
    }

    /// Puts a request into a queue of its flow; gives `who` back where nothing waits in this level, or too much.
    pub fn wait(&mut self, level: usize, flow: u64, who: W) -> Result<Place, W> {
        let Some(level) = self.places.get(level).copied() else { return Err(who) };
        self.last_id += 1;
        let (id, held) = (self.last_id, &mut self.levels[level]);
        let Limits { queues, hand, queue_length_max, .. } = held.limits;
        let queue = held.queues.push(flow, (queues, hand, queue_length_max), id, who)?;
        Ok(Place { level, queue, id })
    }

    /// Ends the waiting of a request that gave up; false where it has begun already.
    pub fn withdraw(&mut self, place: Place) -> bool {
        self.levels[place.level].queues.remove(place.queue, place.id)
    }

    /// Gives a seat back after so long; who may begin by that is told.
    pub fn leave(&mut self, seat: Seat, took: Duration) -> Begun<W> {
        let held = &mut self.levels[seat.level];
        held.taken = held.taken.saturating_sub(1);
        if let Some(queue) = seat.queue {
            held.queues.charge(queue, took);
        }
        self.begin()
    }

    /// Whether one more may be under way in a level: by its own part, or by what others do not need.
    fn has_room(&self, level: usize) -> bool {
        let Held { limits, taken, .. } = &self.levels[level];
        if *taken < limits.kept {
            return true;
        }
        let all: u64 = self.levels.iter().map(|held| u64::from(held.limits.nominal)).sum();
        let needed: u64 = self.levels.iter().map(|held| u64::from(held.taken.max(held.limits.kept))).sum();
        *taken < limits.most && needed < all
    }

    /// Gives free seats to those who wait: first where the least is under way, measured by the level's part.
    fn begin(&mut self) -> Begun<W> {
        let mut begun = Vec::new();
        while self.levels.iter().any(|held| held.queues.waiting() > 0) {
            let waiting =
                (0..self.levels.len()).filter(|at| self.levels[*at].queues.waiting() > 0 && self.has_room(*at));
            let full = |at: &usize| {
                let held = &self.levels[*at];
                u64::from(held.taken) * 1000 / u64::from(held.limits.nominal.max(1))
            };
            let Some(level) = waiting.min_by_key(full) else { break };
            let held = &mut self.levels[level];
            let Some((queue, who)) = held.queues.pop() else { break };
            held.taken += 1;
            begun.push((who, Seat { level, queue: Some(queue) }));
        }
        begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Duration = Duration::from_millis(1);

    fn limits(nominal: u32, kept: u32, most: u32, queues: u32) -> Limits {
        Limits { nominal, kept, most, queues, hand: 1, queue_length_max: 2 }
    }

    fn levels(all: &[(&str, Limits)]) -> Vec<(String, Limits)> {
        all.iter().map(|(name, limits)| (name.to_string(), *limits)).collect()
    }

    #[test]
    fn what_is_not_needed_is_lent_and_comes_back() {
        let mut seats: Seats<&str> = Seats::default();
        seats.configure(levels(&[("a", limits(2, 1, 9, 1)), ("b", limits(2, 1, 9, 0))]));
        let mut of_a: Vec<Seat> = std::iter::from_fn(|| seats.take(0)).collect();
        assert_eq!(of_a.len(), 3, "its own two, and one of b's");
        let of_b = seats.take(1).expect("b keeps one");
        assert_eq!(seats.take(1), None, "a has the other");
        assert_eq!(seats.wait(1, 0, "b"), Err("b"), "nothing waits in b");
        let first = seats.wait(0, 0, "a4").expect("it waits");
        let second = seats.wait(0, 0, "a5").expect("it waits");
        assert_eq!(seats.wait(0, 0, "a6"), Err("a6"), "the queue is full");
        let begun = seats.leave(of_a.pop().expect("a seat"), MOMENT);
        assert_eq!(begun.iter().map(|(who, _)| *who).collect::<Vec<_>>(), ["a4"]);
        assert!(!seats.withdraw(first) && seats.withdraw(second));
        assert!(seats.leave(of_b, MOMENT).is_empty());
    }

    /// A freed seat goes to the level that has less of its part, not to whoever waits longer.
    #[test]
    fn who_borrowed_gives_back_first() {
        let mut seats: Seats<&str> = Seats::default();
        seats.configure(levels(&[("a", limits(2, 0, 9, 1)), ("b", limits(2, 0, 9, 1))]));
        let mut of_a: Vec<Seat> = std::iter::from_fn(|| seats.take(0)).collect();
        assert_eq!(of_a.len(), 4);
        seats.wait(0, 0, "a").expect("it waits");
        seats.wait(1, 0, "b").expect("it waits");
        let mut next = || seats.leave(of_a.pop().expect("a seat"), MOMENT).remove(0).0;
        assert_eq!([next(), next()], ["b", "a"]);
    }

    #[test]
    fn levels_come_and_go_while_requests_are_under_way() {
        let mut seats: Seats<&str> = Seats::default();
        let one = limits(1, 1, 1, 1);
        seats.configure(levels(&[("a", one), ("b", one)]));
        let (of_a, of_b) = (seats.take(0).expect("a"), seats.take(1).expect("b"));
        seats.wait(1, 0, "waits in b").expect("it waits");
        // b is at another place now, and a is gone; c is new.
        seats.configure(levels(&[("b", one), ("c", one)]));
        assert_eq!(seats.take(0), None, "b is as full as before");
        let of_c = seats.take(1).expect("c");
        assert!(seats.leave(of_a, MOMENT).is_empty());
        assert_eq!(seats.leave(of_b, MOMENT).len(), 1);
        assert!(seats.leave(of_c, MOMENT).is_empty());
        // A level without a seat holds everything back until it has one.
        seats.configure(levels(&[("d", limits(0, 0, 0, 1))]));
        assert_eq!(seats.take(0), None);
        seats.wait(0, 0, "d").expect("it waits");
        assert_eq!(seats.configure(levels(&[("d", one)])).len(), 1);
    }
}

//! Time in the fencing simulation: the global clock, the event queue, and each machine's drifting clock.

use crate::controller::Plan;
use crate::rng::Rng;
use std::collections::BTreeMap;

pub const NODES: [&str; 2] = ["a", "b"];
pub const SERVERS: usize = 2;

/// The store at one revision, which is its index in the history.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stored {
    pub marked: [bool; NODES.len()],
    /// The incarnation number of the pod, and its node.
    pub pod: usize,
    pub node: usize,
}

/// A heartbeat, with its send time on the node's clock.
#[derive(Clone, Copy, Debug)]
pub struct Beat {
    pub node: usize,
    pub sent_ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub enum AtNode {
    Beats,
    LeaseGranted { sent_ms: u64, revision: u64 },
    Update(usize),
}

#[derive(Clone, Copy, Debug)]
pub enum AtServer {
    Receives(Beat),
    /// After the heartbeat arrived, a majority confirmed that this server leads in the term.
    Confirmed(Beat, u64),
    Leads(u64),
    Judges(u64),
    Sees(usize),
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Node(usize, AtNode),
    Server(usize, AtServer),
    /// A plan for a node reaches the store. `pod` is the incarnation that it saw.
    Write {
        term: u64,
        node: usize,
        pod: usize,
        plan: Plan,
    },
    Fault,
}

pub struct Timeline {
    pub rng: Rng,
    pub now_ms: u64,
    /// The share of messages and writes, per thousand, that take seconds.
    pub slow: u64,
    events: BTreeMap<(u64, u64), Event>,
    sequence: u64,
}

impl Timeline {
    pub fn new(seed: u64) -> Timeline {
        let mut rng = Rng::new(seed);
        let slow = rng.pick(&[0, 20, 300]).unwrap_or_default();
        Timeline { rng, now_ms: 0, slow, events: BTreeMap::new(), sequence: 0 }
    }

    pub fn after(&mut self, ms: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now_ms + ms, self.sequence), event);
    }

    /// Delivers after a random delay, so messages can be reordered.
    pub fn send(&mut self, event: Event) {
        let most_ms = if self.rng.chance(self.slow) { 4000 } else { 20 };
        let ms = self.rng.below(most_ms);
        self.after(ms, event);
    }

    pub fn next(&mut self) -> Option<Event> {
        let ((at_ms, _), event) = self.events.pop_first()?;
        self.now_ms = at_ms;
        Some(event)
    }
}

/// A monotonic clock that drifts by up to 2%. The value is its milliseconds per true second.
#[derive(Clone, Copy)]
pub struct Clock(u64);

impl Clock {
    pub fn new(rng: &mut Rng) -> Clock {
        Clock(rng.between(980, 1021))
    }

    pub fn read(self, true_ms: u64) -> u64 {
        true_ms * self.0 / 1000
    }
}

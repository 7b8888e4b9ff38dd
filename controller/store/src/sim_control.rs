//! Thread-local simulation controls: injected bugs, seeded election timeouts and deferred background work.

use crate::types::MemberId;
use raft::{Raft, StateRole};
use std::cell::{Cell, RefCell};

type Work = Box<dyn FnOnce() + Send>;

thread_local! {
    static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static POSTPONED: RefCell<Vec<Work>> = const { RefCell::new(Vec::new()) };
}

/// Starts a simulation on this thread with the given seed.
pub(crate) fn begin(seed: u64) {
    SEED.set(Some(seed));
    POSTPONED.take();
}

/// Switches a bug on for this thread, or all of them off.
pub fn plant(bug: Option<&'static str>) {
    PLANTED.set(bug);
}

/// Whether this bug is switched on.
pub fn is_planted(bug: &str) -> bool {
    PLANTED.get().is_some_and(|planted| planted == bug)
}

/// Whether this thread runs a simulation.
pub fn is_running() -> bool {
    SEED.get().is_some()
}

/// Defers background work if a simulation is running.
pub(crate) fn postpone<W: FnOnce() + Send + 'static>(work: W) -> Result<(), W> {
    if !is_running() {
        return Err(work);
    }
    POSTPONED.with_borrow_mut(|postponed| postponed.push(Box::new(work)));
    Ok(())
}

/// The background work deferred since the last call.
pub fn take_postponed() -> Vec<Work> {
    POSTPONED.take()
}

/// Deterministic election timeouts derived from the simulation's seed, replacing Raft's random ones.
pub struct SeededTimeouts {
    id: MemberId,
    ticks: u64,
}

impl SeededTimeouts {
    pub(crate) fn of(id: MemberId) -> Self {
        SeededTimeouts { id, ticks: 0 }
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
    }

    pub(crate) fn draw<T: raft::Storage>(&self, raft: &mut Raft<T>) {
        let Some(seed) = SEED.get() else { return };

        let role = match raft.state {
            StateRole::Follower => 0,
            StateRole::PreCandidate => 1,
            StateRole::Candidate => 2,
            StateRole::Leader => 3,
        };

        let mut bits = seed ^ self.id.rotate_left(17) ^ raft.term.rotate_left(33) ^ role ^ (self.ticks / 40) << 7;
        // The SplitMix64 finalizer: every input bit affects every output bit.
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;

        let shortest = raft.election_timeout();
        raft.set_randomized_election_timeout(shortest + (bits % shortest as u64) as usize);
    }
}

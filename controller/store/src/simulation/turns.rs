//! What a simulation has a say in: bugs, chance, and when background work has its turn.

use crate::types::MemberId;
use raft::{Raft, StateRole};
use std::cell::{Cell, RefCell};

type Work = Box<dyn FnOnce() + Send>;

thread_local! {
    static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static POSTPONED: RefCell<Vec<Work>> = const { RefCell::new(Vec::new()) };
}

/// This thread runs a simulation from now on, with this seed.
pub(super) fn begin(seed: u64) {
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

/// Takes background work, if a simulation runs.
pub(crate) fn postpone<W: FnOnce() + Send + 'static>(work: W) -> Result<(), W> {
    if !is_running() {
        return Err(work);
    }
    POSTPONED.with_borrow_mut(|all| all.push(Box::new(work)));
    Ok(())
}

/// The background work that was begun since the last call.
pub fn take_postponed() -> Vec<Work> {
    POSTPONED.take()
}

/// Raft draws its election time-outs from the thread's generator; a simulation gives it others, which depend on its seed only.
pub struct Lots {
    id: MemberId,
    ticks: u64,
}

impl Lots {
    pub(crate) fn of(id: MemberId) -> Self {
        Lots { id, ticks: 0 }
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
        let mut x = seed ^ self.id.rotate_left(17) ^ raft.term.rotate_left(33) ^ role ^ (self.ticks / 40) << 7;
        // SplitMix64's finish: every bit of the input moves every bit of the output.
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^= x >> 31;
        let shortest = raft.election_timeout();
        raft.set_randomized_election_timeout(shortest + (x % shortest as u64) as usize);
    }
}

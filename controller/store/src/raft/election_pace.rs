//! Extends a candidate's election timeout by the time that disks take.
//!
//! An election needs two syncs in sequence: the candidate's vote, then a voter's. If they take longer than the timeout,
//! every candidate gives up before its votes arrive. A longer fixed timeout would slow down failover on fast disks, so
//! the extension is measured instead. It only delays campaigns, which cannot affect safety.

use crate::types::Term;

/// The longest extension: 4 s at 25 ms per tick.
const EXTENSION_TICKS_MAX: usize = 160;

/// The timing of this member's latest candidacy. It is reset when a leader is known.
#[derive(Default)]
pub struct ElectionPace {
    term: Term,
    /// Ticks since the vote requests were sent.
    waited_ticks: usize,
    /// Ticks that this member needed to write its own vote.
    write_ticks: usize,
    /// The slowest response to a vote request, in this candidacy or an earlier one.
    response_ticks: usize,
}

impl ElectionPace {
    /// Records that this member is a candidate in `term`.
    pub fn campaign(&mut self, term: Term) {
        if term != self.term {
            *self = ElectionPace { term, response_ticks: self.response_ticks, ..ElectionPace::default() };
        }
    }

    pub fn tick(&mut self, is_vote_durable: bool) {
        if is_vote_durable {
            self.waited_ticks += 1;
        } else {
            self.write_ticks += 1;
        }
    }

    /// Records a response to a vote request. One that comes too late shows how long to wait next time.
    pub fn record_response(&mut self, term: Term) {
        if term == self.term {
            self.response_ticks = self.response_ticks.max(self.waited_ticks);
        }
    }

    /// Whether voters may still be writing. A voter may have to finish another sync first, hence the factor.
    pub fn awaits_votes(&self) -> bool {
        self.waited_ticks < (2 * self.write_ticks.max(self.response_ticks)).min(EXTENSION_TICKS_MAX)
    }
}

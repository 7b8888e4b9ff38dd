//! In-memory Raft log storage: the entries since the last snapshot.
//!
//! Raft may read everything here. Persisting it is the writer's job (see `replica`).

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// The entries after a snapshot, and the hard state.
pub struct RaftLog {
    hard_state: HardState,
    /// The newest snapshot on disk: the log's beginning may be earlier, never later.
    snapshot: SnapshotMetadata,
    /// Index and term just before the first entry.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: usize,
    /// A follower needs a newer snapshot than the current one.
    snapshot_wanted: Cell<bool>,
}

/// The commit index implied by the log's membership changes, or 0.
///
/// A leader proposes a change only after applying the previous one, so a change in the log proves that earlier ones are
/// committed. The commit index itself may not have reached the disk. A member that lost it would campaign in a
/// configuration two changes old, whose majority need not overlap the current one, allowing two leaders in a term.
fn commit_implied_by_changes(entries: &VecDeque<Entry>) -> u64 {
    let changes = entries.iter().rev().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
    changes.map(|entry| entry.index).nth(1).unwrap_or(0)
}

impl RaftLog {
    /// Restores the log from a snapshot's metadata and the entries after it.
    pub fn new(snapshot: SnapshotMetadata, mut hard_state: HardState, entries: Vec<Entry>) -> Self {
        hard_state.term = hard_state.term.max(snapshot.term);
        hard_state.commit = hard_state.commit.max(snapshot.index);
        let base = (snapshot.index, snapshot.term);
        let entries: VecDeque<_> = entries.into_iter().filter(|entry| entry.index > base.0).collect();

        if !bug!("restart_forgets_agreed_changes") {
            hard_state.commit = hard_state.commit.max(commit_implied_by_changes(&entries));
        }
        let bytes = entries.iter().map(size).sum();
        RaftLog { hard_state, snapshot, base, entries, bytes, snapshot_wanted: Cell::new(false) }
    }

    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|last| last.index >= first.index) {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, size);
        }
        for entry in entries.iter().filter(|entry| entry.index > self.base.0) {
            self.bytes += size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// The last written term and vote.
    pub fn term_and_vote(&self) -> (u64, u64) {
        (self.hard_state.term, self.hard_state.vote)
    }

    /// The number of membership changes in the log after an index.
    #[cfg(simulation)]
    pub fn changes_after(&self, index: u64) -> usize {
        self.entries
            .iter()
            .filter(|entry| entry.index > index && entry.get_entry_type() != EntryType::EntryNormal)
            .count()
    }

    #[cfg(simulation)]
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Replaces the log with a snapshot from the leader.
    pub fn install(&mut self, snapshot: SnapshotMetadata) {
        self.base = (snapshot.index, snapshot.term);
        self.hard_state.commit = self.hard_state.commit.max(snapshot.index);
        self.hard_state.term = self.hard_state.term.max(snapshot.term);
        self.snapshot = snapshot;
        self.entries.clear();
        self.bytes = 0;
    }

    /// Records a local snapshot and drops entries up to `keep_from`. Later ones remain for slightly lagging followers.
    pub fn snapshot_taken(&mut self, snapshot: SnapshotMetadata, keep_from: u64) {
        if snapshot.index < self.snapshot.index {
            return;
        }
        while self.entries.front().is_some_and(|entry| entry.index <= keep_from.min(snapshot.index)) {
            if let Some(dropped) = self.entries.pop_front() {
                self.bytes -= size(&dropped);
                self.base = (dropped.index, dropped.term);
            }
        }
        self.snapshot = snapshot;
    }

    /// Drops applied entries, oldest first, while they exceed `bytes_max`. They remain on disk until a snapshot covers
    /// them, and a member that needs them gets that snapshot.
    pub fn trim(&mut self, applied: u64, bytes_max: usize) {
        while self.bytes > bytes_max && self.entries.front().is_some_and(|entry| entry.index < applied) {
            if let Some(dropped) = self.entries.pop_front() {
                self.bytes -= size(&dropped);
                self.base = (dropped.index, dropped.term);
            }
        }
    }

    /// The index before the first entry here, and the terms of the entries.
    #[cfg(simulation)]
    pub fn terms(&self) -> (u64, Vec<u64>) {
        (self.base.0, self.entries.iter().map(|entry| entry.term).collect())
    }

    pub fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    /// Whether the member has run before, and so may have voted or granted a leader's read lease. A group starts with a
    /// snapshot at index 1, so any later snapshot also counts, even if the log is empty.
    pub fn has_run_before(&self) -> bool {
        let has_log = !self.entries.is_empty() || self.snapshot.index > 1;
        has_log || self.hard_state.term > self.snapshot.term || self.hard_state.vote != raft::INVALID_ID
    }

    /// The index up to which the on-disk log may be dropped: those entries are in a snapshot and no longer in memory.
    pub fn base_index(&self) -> u64 {
        self.base.0.min(self.snapshot.index)
    }

    /// Whether a newer snapshot was requested since the last call.
    pub fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    fn last(&self) -> (u64, u64) {
        self.entries.back().map_or(self.base, |entry| (entry.index, entry.term))
    }
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + std::mem::size_of::<Entry>()
}

impl Storage for RaftLog {
    fn initial_state(&self) -> Result<RaftState> {
        let conf_state = self.snapshot.conf_state.clone().unwrap_or_default();
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last().0 + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }

        let first = (low - self.base.0 - 1) as usize;
        let count = (high - low) as usize;
        let mut remaining_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut entries = Vec::new();

        for entry in self.entries.iter().skip(first).take(count) {
            let size = size(entry) as u64;
            // Return at least one entry, so that an entry over the limit is still sent.
            if !entries.is_empty() && size > remaining_bytes {
                break;
            }
            remaining_bytes = remaining_bytes.saturating_sub(size);
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index == self.snapshot.index {
            return Ok(self.snapshot.term);
        }
        if index < self.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }

        match self.entries.get((index - self.base.0 - 1) as usize) {
            Some(entry) => Ok(entry.term),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last().0)
    }

    /// The metadata of the newest snapshot on disk; its data is sent separately (see `transport`). A member rejects a
    /// snapshot that does not list it, so a new member needs one taken after it was added.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let lists_recipient =
            |conf_state: &ConfState| conf_state.voters.contains(&to) || conf_state.learners.contains(&to);
        // A snapshot that ends before the retained entries would leave a gap.
        let is_contiguous = self.snapshot.index >= request_index.max(self.base.0);
        let is_usable = is_contiguous && self.snapshot.conf_state.as_ref().is_some_and(lists_recipient);
        if !is_usable {
            self.snapshot_wanted.set(true);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(Snapshot { metadata: Some(self.snapshot.clone()), ..Default::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_member_that_has_run_before() {
        let check = |(index, term): (u64, u64), (current_term, vote): (u64, u64), entries: &[u64], expected: bool| {
            let snapshot = SnapshotMetadata { index, term, ..Default::default() };
            let entries =
                entries.iter().map(|index| Entry { index: *index, term: current_term, ..Default::default() }).collect();
            let hard_state = HardState { term: current_term, vote, commit: index };

            assert_eq!(
                RaftLog::new(snapshot, hard_state, entries).has_run_before(),
                expected,
                "{index} {term} {current_term} {vote}"
            );
        };

        // Just bootstrapped or joined.
        check((1, 1), (1, 0), &[], false);
        check((0, 0), (0, 0), &[], false);
        check((1, 1), (2, 0), &[], true);
        check((1, 1), (1, 5), &[], true);
        check((1, 1), (2, 0), &[2], true);

        // All of its log is in the snapshot.
        check((54, 4), (4, 0), &[], true);
    }
}

//! Records the Raft log entries that a member applied, for the deterministic simulation to inspect.

use crate::command::Command;
use crate::raft::replica::Committed;
use crate::types::Term;
use raft::eraftpb::ConfState;
use std::cell::RefCell;

thread_local! {
    static APPLIED: RefCell<Vec<AppliedEntry>> = const { RefCell::new(Vec::new()) };
}

/// An entry that a member on this thread has started to apply.
pub struct AppliedEntry {
    pub index: u64,
    pub term: Term,
    pub commands: Vec<Command>,
    pub conf_state: Option<ConfState>,
}

pub(crate) fn record_applied(entries: &[Committed]) {
    let applied = |entry: &Committed| AppliedEntry {
        index: entry.index,
        term: entry.term,
        commands: entry.commands.iter().cloned().collect(),
        conf_state: entry.conf_state.clone(),
    };
    APPLIED.with_borrow_mut(|recorded| recorded.extend(entries.iter().map(applied)));
}

/// The entries applied since the last call.
pub fn take_applied() -> Vec<AppliedEntry> {
    APPLIED.take()
}

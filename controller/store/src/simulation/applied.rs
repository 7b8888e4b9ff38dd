//! What members apply, for a simulation to look at.

use crate::command::Command;
use crate::raft::replica::Committed;
use crate::types::Term;
use raft::eraftpb::ConfState;
use std::cell::RefCell;

thread_local! {
    static APPLIED: RefCell<Vec<Applied>> = const { RefCell::new(Vec::new()) };
}

/// An entry that a member of this thread has begun to apply.
pub struct Applied {
    pub index: u64,
    pub term: Term,
    pub commands: Vec<Command>,
    pub conf_state: Option<ConfState>,
}

pub(crate) fn note_applied(entries: &[Committed]) {
    let applied = |e: &Committed| Applied {
        index: e.index,
        term: e.term,
        commands: e.commands.iter().cloned().collect(),
        conf_state: e.conf_state.clone(),
    };
    APPLIED.with_borrow_mut(|all| all.extend(entries.iter().map(applied)));
}

/// What was applied since the last call.
pub fn take_applied() -> Vec<Applied> {
    APPLIED.take()
}

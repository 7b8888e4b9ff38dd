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

/// Does nothing outside a simulation, where nobody would take the entries. Dev builds of the server have this code too.
pub(crate) fn record_applied(entries: &[Committed]) {
    if !crate::sim_control::is_running() {
        return;
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::replica::Commands;

    #[test]
    fn only_a_simulation_keeps_applied_entries() {
        let commands = Commands::Decoded(Vec::new());
        let entries = [Committed { index: 1, term: 1, commands, bytes: 0, conf_state: None }];

        record_applied(&entries);
        assert_eq!(take_applied().len(), 0);

        crate::sim_control::begin(1);
        record_applied(&entries);
        assert_eq!(take_applied().len(), 1);
    }
}

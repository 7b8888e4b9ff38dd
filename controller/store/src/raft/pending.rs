//! Tracks this member's Raft proposals until they are applied, with retries and timeouts.
//!
//! A command is done when this member has applied it. Until then it may be resent, after a leader change, a rejection
//! or a network failure. The state machine applies it only once. One task manages all of them, so a waiting request
//! costs only a map entry.

use crate::command::Proposal;
use crate::error::Error;
use crate::machine::Outcome;
use crate::types::*;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The channel for a command's outcome.
pub type ReplySender = oneshot::Sender<Result<TxnResponse, Error>>;

struct PendingEntry {
    proposal: Arc<Proposal>,
    reply: ReplySender,
    deadline_ms: u64,
    /// When it was last sent; `None` if it is due to be sent.
    sent_ms: Option<u64>,
    was_sent: bool,
}

#[derive(Default)]
pub struct PendingProposals {
    waiting: HashMap<u64, PendingEntry>,
    unsent: Vec<u64>,
    /// The runtime of the waiting tasks.
    runtime: Option<tokio::runtime::Handle>,
}

/// From this many outcomes on, they are delivered by a task on that runtime, which is cheaper than waking each waiter
/// from another thread.
const BATCH_DELIVERY_MIN: usize = 4;

impl PendingProposals {
    /// Adds a command. `is_sent`: whether it has already been proposed.
    pub fn add(&mut self, proposal: Arc<Proposal>, reply: ReplySender, now_ms: u64, deadline_ms: u64, is_sent: bool) {
        let sequence = proposal.command.sequence;
        if !is_sent {
            self.unsent.push(sequence);
        }
        let sent_ms = is_sent.then_some(now_ms);
        self.waiting.insert(sequence, PendingEntry { proposal, reply, deadline_ms, sent_ms, was_sent: is_sent });
    }

    /// Sets the runtime that delivers large batches of outcomes.
    pub fn set_runtime(&mut self, runtime: tokio::runtime::Handle) {
        self.runtime = Some(runtime);
    }

    /// Delivers outcomes to their waiters.
    pub fn reply(&mut self, outcomes: impl Iterator<Item = Outcome>) {
        let completed =
            outcomes.filter_map(|outcome| self.waiting.remove(&outcome.sequence).map(|entry| (entry, outcome.result)));
        let completed: Vec<_> = completed.collect();

        let deliver = |completed: Vec<(PendingEntry, _)>| {
            for (entry, result) in completed {
                let _ = entry.reply.send(result);
            }
        };
        match &self.runtime {
            Some(runtime) if completed.len() >= BATCH_DELIVERY_MIN => {
                runtime.spawn(async move { deliver(completed) });
            }
            _ => deliver(completed),
        }
    }

    /// Schedules a rejected or lost command for resending.
    pub fn send_again(&mut self, sequence: u64) {
        if let Some(entry) = self.waiting.get_mut(&sequence) {
            entry.sent_ms = None;
            self.unsent.push(sequence);
        }
    }

    /// Schedules all commands for resending after a leader change.
    pub fn send_all_again(&mut self) {
        self.unsent = self.waiting.keys().copied().collect();
        for entry in self.waiting.values_mut() {
            entry.sent_ms = None;
        }
    }

    /// Fails expired commands, and schedules those sent more than `attempt_ms` ago for resending.
    pub fn check_timeouts(&mut self, now_ms: u64, attempt_ms: u64) {
        let waiting = std::mem::take(&mut self.waiting);
        for (sequence, mut entry) in waiting {
            if entry.reply.is_closed() && !entry.was_sent {
                continue;
            }

            if now_ms >= entry.deadline_ms {
                let error = if entry.was_sent { Error::Unknown("timed out".into()) } else { Error::NoLeader };
                let _ = entry.reply.send(Err(error));
                continue;
            }

            if entry.sent_ms.is_some_and(|sent| now_ms >= sent + attempt_ms) {
                entry.sent_ms = None;
                self.unsent.push(sequence);
            }
            self.waiting.insert(sequence, entry);
        }
    }

    /// Takes the commands to send now, in order. Those fenced to a term before the leader's `term` fail instead.
    pub fn take_unsent(&mut self, term: Term, now_ms: u64) -> Vec<Arc<Proposal>> {
        let mut sequences = std::mem::take(&mut self.unsent);
        sequences.sort_unstable();
        sequences.dedup();

        let mut proposals = Vec::with_capacity(sequences.len());
        for sequence in sequences {
            let Some(entry) = self.waiting.get_mut(&sequence) else { continue };
            let fence = entry.proposal.command.fence;
            if fence != 0 && term > fence {
                if let Some(entry) = self.waiting.remove(&sequence) {
                    // A command sent during its term may be in the log and still be applied.
                    let error = if entry.was_sent && !bug!("sent_work_called_fenced") {
                        Error::Unknown(format!("term {fence} ended while it was in flight"))
                    } else {
                        Error::Fenced { fence, term }
                    };
                    let _ = entry.reply.send(Err(error));
                }
                continue;
            }

            entry.sent_ms = Some(now_ms);
            entry.was_sent = true;
            proposals.push(entry.proposal.clone());
        }
        proposals
    }

    pub fn fail_all(&mut self, error: &Error) {
        for (_, entry) in self.waiting.drain() {
            let _ = entry.reply.send(Err(error.clone()));
        }
        self.unsent.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, CommandKind};

    fn proposal(sequence: u64, fence: Term) -> Arc<Proposal> {
        Arc::new(Proposal::new(Command { origin: 1, sequence, fence, kind: CommandKind::Noop }))
    }

    fn sequences(pending: &mut PendingProposals, term: Term, now: u64) -> Vec<u64> {
        pending.take_unsent(term, now).iter().map(|p| p.command.sequence).collect()
    }

    #[test]
    fn resends_commands_until_applied_or_expired() {
        let mut pending = PendingProposals::default();
        let (first, mut first_reply) = oneshot::channel();
        let (second, mut second_reply) = oneshot::channel();
        pending.add(proposal(1, 0), first, 0, 1000, true);
        pending.add(proposal(2, 0), second, 0, 1000, false);

        assert_eq!(sequences(&mut pending, 1, 10), [2]);
        assert_eq!(sequences(&mut pending, 1, 10), [0; 0]);
        pending.check_timeouts(400, 300);
        assert_eq!(sequences(&mut pending, 1, 400), [1, 2]);

        pending.send_all_again();
        pending.send_again(2);
        assert_eq!(sequences(&mut pending, 2, 500), [1, 2]);

        let result = Ok(TxnResponse::default());
        let outcome = Outcome { origin: 1, sequence: 1, result, events: Vec::new(), lease: None };
        pending.reply([outcome].into_iter());
        assert!(first_reply.try_recv().unwrap().is_ok());

        pending.check_timeouts(1000, 300);
        assert!(matches!(second_reply.try_recv().unwrap(), Err(Error::Unknown(_))));
        assert!(pending.is_empty());
    }

    #[test]
    fn unsent_and_fenced_commands_fail_definitively() {
        let mut pending = PendingProposals::default();
        let (unsent, mut unsent_reply) = oneshot::channel();
        pending.add(proposal(1, 0), unsent, 0, 100, false);
        pending.check_timeouts(100, 300);

        assert!(matches!(unsent_reply.try_recv().unwrap(), Err(Error::NoLeader)));
        let (fenced, mut fenced_reply) = oneshot::channel();
        pending.add(proposal(2, 3), fenced, 0, 100, false);
        assert_eq!(sequences(&mut pending, 4, 0), [0; 0]);
        assert!(matches!(fenced_reply.try_recv().unwrap(), Err(Error::Fenced { fence: 3, term: 4 })));
    }
}

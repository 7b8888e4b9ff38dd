//! Renewal of the fencing leases that nodes need to run at-most-once pods (see `skiff_failover::fencing`). The leader
//! renews the lease of a reachable node once the node knows which pods were moved while it was lost.
//!
//! A lost node's pods are only moved while its Node is marked unreachable, and the mark is only removed afterwards. A
//! returning node therefore gets a lease once the mark is gone, and uses it once it has applied all changes up to then.

use parking_lot::{Mutex, MutexGuard};
use skiff_types::bug;
use std::collections::BTreeMap;

/// Lease renewal state for the current term. Nothing is renewed before this server is the leader.
#[derive(Default)]
pub struct Renewals {
    term: Mutex<Option<Term>>,
}

struct Term {
    number: u64,
    /// All moves by the previous leader were written before this revision.
    from_revision: u64,
    nodes: BTreeMap<String, RecoveryState>,
}

/// A node that was lost in this term.
#[derive(Clone, Copy)]
enum RecoveryState {
    Lost,
    Reachable,
    /// It may resume once it has applied this revision.
    Back(u64),
}

impl Renewals {
    fn term(&self) -> MutexGuard<'_, Option<Term>> {
        self.term.lock()
    }

    /// Starts a term, with the store at `from_revision`.
    pub fn lead(&self, number: u64, from_revision: u64) {
        *self.term() = Some(Term { number, from_revision, nodes: BTreeMap::new() });
    }

    /// Records a node's liveness. Call it after the controllers have been notified.
    pub fn set_liveness(&self, node: &str, is_lost: bool) {
        let mut term = self.term();
        let Some(term) = term.as_mut() else { return };
        match (is_lost, term.nodes.get_mut(node)) {
            (true, _) => {
                term.nodes.insert(node.to_owned(), RecoveryState::Lost);
            }
            (false, Some(state @ RecoveryState::Lost)) => *state = RecoveryState::Reachable,
            (false, _) => {}
        }
    }

    /// The revision that the node must apply before using its lease, or `None` if it gets no lease now.
    ///
    /// `number` is the term in which this server is confirmed as leader. `is_marked` is whether the Node is marked
    /// unreachable at `revision`.
    pub fn renew(&self, node: &str, number: u64, is_marked: bool, revision: u64) -> Option<u64> {
        let mut term = self.term();
        let term = term.as_mut().filter(|term| term.number == number)?;
        let Some(state) = term.nodes.get_mut(node) else { return Some(term.from_revision) };

        if matches!(state, RecoveryState::Reachable) && (!is_marked || bug!("leave_while_marked")) {
            *state = RecoveryState::Back(revision);
        }
        match state {
            RecoveryState::Back(revision) => Some(*revision),
            RecoveryState::Lost | RecoveryState::Reachable => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_node_must_catch_up_before_renewal() {
        let renewals = Renewals::default();
        let check = |case: &str, marked: bool, revision: u64, expected: Option<u64>| {
            assert_eq!(renewals.renew("n", 2, marked, revision), expected, "{case}");
        };

        check("another server leads", false, 90, None);
        renewals.lead(1, 40);
        check("in another term", false, 90, None);

        renewals.lead(2, 50);
        check("never lost", false, 90, Some(50));
        renewals.set_liveness("n", true);
        check("lost", false, 91, None);

        renewals.set_liveness("n", false);
        check("heartbeat received, but its pods may be moving elsewhere", true, 92, None);
        check("no pods are moving", false, 93, Some(93));
        check("the required revision does not advance", false, 99, Some(93));

        renewals.set_liveness("n", false);
        check("heartbeats continue", true, 99, Some(93));
        renewals.set_liveness("n", true);
        check("lost again", false, 99, None);
    }
}

//! Which nodes may go on with what must not run twice (see `skiff_api::fencing`): those that the leader hears, once they know what was moved away while it did not.
//!
//! A lost node's pods are moved only while its Node shows that it is unreachable, and the mark goes only when that is done. So a node that returns is given leave
//! when the mark is gone, and takes it when it has heard of everything before that.

use skiff_api::bug;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Since this server leads. Before that it renews nothing.
#[derive(Default)]
pub struct Renewals {
    term: Mutex<Option<Term>>,
}

struct Term {
    number: u64,
    /// What the last leader moved was written before this.
    from_revision: u64,
    nodes: BTreeMap<String, Returning>,
}

/// A node that was lost in this term.
#[derive(Clone, Copy)]
enum Returning {
    Lost,
    Heard,
    /// It may go on when it knows everything up to this revision.
    Back(u64),
}

impl Renewals {
    fn term(&self) -> MutexGuard<'_, Option<Term>> {
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This server leads from now on; the store then held `from_revision`.
    pub fn lead(&self, number: u64, from_revision: u64) {
        *self.term() = Some(Term { number, from_revision, nodes: BTreeMap::new() });
    }

    /// Takes in how a node is heard of, after those know who decide by it.
    pub fn judged(&self, node: &str, is_lost: bool) {
        let mut term = self.term();
        let Some(term) = term.as_mut() else { return };
        match (is_lost, term.nodes.get_mut(node)) {
            (true, _) => drop(term.nodes.insert(node.to_owned(), Returning::Lost)),
            (false, Some(known @ Returning::Lost)) => *known = Returning::Heard,
            (false, _) => {}
        }
    }

    /// Up to which revision the node must know everything to go on; None: it gets no leave now.
    ///
    /// `number`: the term in which this server surely leads; `is_marked`: its Node shows that it is unreachable, as of `revision`.
    pub fn renew(&self, node: &str, number: u64, is_marked: bool, revision: u64) -> Option<u64> {
        let mut term = self.term();
        let term = term.as_mut().filter(|term| term.number == number)?;
        let Some(known) = term.nodes.get_mut(node) else { return Some(term.from_revision) };
        if matches!(known, Returning::Heard) && (!is_marked || bug!("leave_while_marked")) {
            *known = Returning::Back(revision);
        }
        match known {
            Returning::Back(revision) => Some(*revision),
            Returning::Lost | Returning::Heard => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_returns_learns_first_what_was_moved() {
        let renewals = Renewals::default();
        let check = |what: &str, marked: bool, revision: u64, expect: Option<u64>| {
            assert_eq!(renewals.renew("n", 2, marked, revision), expect, "{what}");
        };
        check("another server leads", false, 90, None);
        renewals.lead(1, 40);
        check("in another term", false, 90, None);
        renewals.lead(2, 50);
        check("never lost", false, 90, Some(50));
        renewals.judged("n", true);
        check("lost", false, 91, None);
        renewals.judged("n", false);
        check("heard of, and its pods may be on the way elsewhere", true, 92, None);
        check("nothing is moved any more", false, 93, Some(93));
        check("it stays so", false, 99, Some(93));
        renewals.judged("n", false);
        check("still heard of", true, 99, Some(93));
        renewals.judged("n", true);
        check("lost again", false, 99, None);
    }
}

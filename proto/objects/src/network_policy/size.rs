//! Size of a NetworkPolicy in a node's nftables table, and its limits.
//!
//! All ipBlocks of a rule share one set, as do its port numbers, so those costs add. Pod selectors and named egress
//! ports need one nftables rule each, so those costs multiply.

use super::{Number, Peer, Rule};
use std::collections::BTreeSet;

/// An upper bound on nftables rules and on the elements of their sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub rules: usize,
    pub elements: usize,
}

impl Size {
    /// The limit for one policy. A rule needs up to two sets, and the kernel's time to load a table grows with the
    /// square of their number.
    pub const POLICY_MAX: Size = Size { rules: 1024, elements: 100_000 };
    /// The limit for all pods of one namespace on one node. Pods with identical rules count once.
    pub const NAMESPACE_MAX: Size = Size { rules: 2048, elements: 400_000 };

    pub fn exceeds(self, limit: Size) -> bool {
        self.rules > limit.rules || self.elements > limit.elements
    }

    pub(super) fn of(rule: &Rule, is_egress: bool) -> Size {
        let mut selectors = usize::from(rule.peers.is_none());
        let mut blocks = 0;
        for peer in rule.peers.iter().flatten() {
            match peer {
                Peer::Pods(_) => selectors += 1,
                Peer::Block { except, .. } => blocks += 1 + except.len(),
            }
        }

        // A named ingress port resolves to a port number of the isolated pod.
        let ports = rule.ports.iter().flatten();
        let (named, numbered): (Vec<_>, Vec<_>) =
            ports.partition(|port| is_egress && matches!(port.number, Number::Named(_)));
        let protocols: BTreeSet<_> = numbered.iter().map(|port| &port.protocol).collect();

        let peer_sets = selectors + usize::from(blocks > 0);
        let port_sets = (protocols.len() + named.len()).max(1);
        Size {
            rules: peer_sets.saturating_mul(port_sets),
            elements: peer_sets.saturating_mul(numbered.len()).saturating_add(blocks.saturating_mul(port_sets)),
        }
    }
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), |sum, size| Size {
            rules: sum.rules.saturating_add(size.rules),
            elements: sum.elements.saturating_add(size.elements),
        })
    }
}

impl std::fmt::Display for Size {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} rules and {} set elements", self.rules, self.elements)
    }
}

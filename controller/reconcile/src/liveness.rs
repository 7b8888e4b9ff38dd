//! Node liveness as the leader's failure detector reports it to the controllers.

use crate::clock::after;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// A node's heartbeat state, as seen by the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeLiveness {
    Live,
    /// No recent heartbeat, but none is overdue: the node is restarting, or this leader has only begun to listen.
    Awaited,
    /// A heartbeat is overdue, but the node is not yet suspected. Nodes with different heartbeat histories are declared
    /// lost at different times.
    Late,
    /// Its heartbeats have stopped.
    Silent {
        stage: Stage,
        /// When it entered this stage.
        since: Timestamp,
        /// The node's fencing lease has expired, so it has stopped its fenced pods (`skiff_failover::fencing`).
        lapsed: bool,
    },
}

/// What the leader concludes from a node's silence. The stage only rises until the node's next heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It probably still serves. It gets no new pods and no fencing lease.
    Disconnected,
    /// It has probably failed. Its endpoints are withdrawn and its replicas get spares.
    Suspected,
    /// The grace period is over, so the standard conditions and taints change.
    Unreachable,
}

/// How long nodes may take to reconnect after a partition. They return one by one, as their retries and TCP's
/// retransmissions come due.
const RECONNECT_TIME: SignedDuration = SignedDuration::from_secs(10);

/// The leader's view of node heartbeats. An unlisted node has sent no heartbeat to this leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Liveness(pub BTreeMap<String, NodeLiveness>);

impl Liveness {
    /// Whether the node is known to send heartbeats.
    pub fn is_live(&self, node: &str) -> bool {
        self.0.get(node) == Some(&NodeLiveness::Live)
    }

    /// The stage of a silent node.
    pub fn stage(&self, node: &str) -> Option<Stage> {
        match self.0.get(node) {
            Some(NodeLiveness::Silent { stage, .. }) => Some(*stage),
            _ => None,
        }
    }

    /// For a node that is suspected or unreachable, when that stage began.
    pub fn lost_since(&self, node: &str) -> Option<Timestamp> {
        match self.0.get(node) {
            Some(NodeLiveness::Silent { stage, since, .. }) if *stage >= Stage::Suspected => Some(*since),
            _ => None,
        }
    }

    /// When the node's grace period ended.
    pub fn unreachable_since(&self, node: &str) -> Option<Timestamp> {
        self.lost_since(node).filter(|_| self.stage(node) == Some(Stage::Unreachable))
    }

    /// Whether a lost node's fencing lease has expired.
    pub fn has_lapsed(&self, node: &str) -> bool {
        matches!(self.0.get(node), Some(NodeLiveness::Silent { lapsed: true, .. }))
    }

    /// Computes the next state from the current `observed` states, in which lost nodes are lost since now.
    ///
    /// A silent node retains the time at which its stage began. When a partition ends, nodes that are still lost
    /// restart their grace period, because the fault was probably elsewhere. If it ends because a lost node has
    /// returned, the others first get [`RECONNECT_TIME`].
    pub fn next(&self, observed: impl IntoIterator<Item = (String, NodeLiveness)>, now: Timestamp) -> Liveness {
        let state = |(name, state): (String, NodeLiveness)| {
            let before = matches!(state, NodeLiveness::Silent { .. }).then(|| self.0.get(&name)).flatten();
            let state = match (state, before) {
                (
                    NodeLiveness::Silent { stage, lapsed, .. },
                    Some(&NodeLiveness::Silent { stage: before, since, .. }),
                ) => {
                    let since = if stage > before { since.max(now) } else { since };
                    NodeLiveness::Silent { stage: stage.max(before), since, lapsed }
                }
                (state, _) => state,
            };
            (name, state)
        };

        let mut next = Liveness(observed.into_iter().map(state).collect());
        if self.is_partitioned() && !next.is_partitioned() {
            let has_returned = |name: &String| self.stage(name).is_some() && next.stage(name).is_none();
            let restart = if next.0.keys().any(has_returned) { after(now, RECONNECT_TIME) } else { now };
            for state in next.0.values_mut() {
                if let NodeLiveness::Silent { since, .. } = state {
                    *since = restart.max(*since);
                }
            }
        }
        next
    }

    /// Whether more than half of the nodes are missing heartbeats. This server is then probably the one cut off, so no
    /// pods are moved. Late nodes count, because they may have failed together with the lost ones.
    pub fn is_partitioned(&self) -> bool {
        let silent =
            self.0.values().filter(|liveness| !matches!(liveness, NodeLiveness::Live | NodeLiveness::Awaited)).count();
        skiff_failover::suspicion::are_most_silent(silent, self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per node: `.` live, `~` late, `x` lost, `X` lease expired.
    fn step(known: &Liveness, nodes: &str, second: i64) -> Liveness {
        let now = Timestamp::from_second(second).unwrap();
        let state = |letter| match letter {
            '.' => NodeLiveness::Live,
            '~' => NodeLiveness::Late,
            letter => NodeLiveness::Silent { stage: Stage::Suspected, since: now, lapsed: letter == 'X' },
        };
        known.next(nodes.chars().enumerate().map(|(n, letter)| (format!("n{n}"), state(letter))), now)
    }

    #[test]
    fn lost_time_is_kept_and_resets_after_partition() {
        let since = |liveness: &Liveness, n: usize| liveness.lost_since(&format!("n{n}")).map(|t| t.as_second());
        let one_lost = step(&Liveness::default(), "x..", 10);
        assert_eq!(since(&step(&one_lost, "x..", 11), 0), Some(10));

        let two_lost = step(&one_lost, "xx.", 12);
        assert!(two_lost.is_partitioned());
        assert_eq!((since(&two_lost, 0), since(&two_lost, 1)), (Some(10), Some(12)));

        let healed = step(&two_lost, "x..", 50);
        assert_eq!((since(&healed, 0), since(&healed, 1)), (Some(60), None));
        assert_eq!(since(&step(&step(&healed, "x~.", 51), "x..", 52), 0), Some(60));
        assert_eq!(
            since(&step(&step(&one_lost, "x~.", 11), "x..", 12), 0),
            Some(12),
            "a late heartbeat is no partition"
        );
        assert_eq!(since(&step(&healed, "...", 51), 0), None);

        let lease_expired = step(&one_lost, "X..", 16);
        assert_eq!(
            (since(&lease_expired, 0), lease_expired.has_lapsed("n0"), one_lost.has_lapsed("n0")),
            (Some(10), true, false)
        );
    }

    /// Nodes that fail together are detected at different times. The first must not be evacuated in the meantime.
    #[test]
    fn late_nodes_count_toward_partition() {
        for (nodes, expected) in
            [("...", false), ("x..", false), ("~..", false), ("x~.", true), ("xx.", true), ("x~..", false), ("x", true)]
        {
            assert_eq!(step(&Liveness::default(), nodes, 10).is_partitioned(), expected, "{nodes}");
        }
    }
}

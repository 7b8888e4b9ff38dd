//! Leaves a server that has stopped following the cluster, as one does whose disk hangs or that has lost the leader.
//!
//! Such a server keeps the session open and sends nothing, which looks like an idle cluster. The other servers report
//! their newer revision on the heartbeat streams.

use super::Link;
use std::time::{Duration, Instant};

/// One server's reports that this node is behind.
#[derive(Default)]
pub(super) struct Lag {
    /// The node's revision at the first report since it last changed, and the time of that.
    first: Option<(u64, Instant)>,
}

impl Lag {
    /// Whether the node's revision has stood still for `patience` behind that of the server. A slow session advances.
    fn is_stuck(&mut self, own: u64, reported: u64, patience: Duration, now: Instant) -> bool {
        self.first.take_if(|(revision, _)| *revision != own);
        if reported <= own {
            self.first = None;
            return false;
        }

        let (_, since) = *self.first.get_or_insert((own, now));
        self.first.take_if(|_| now >= since + patience).is_some()
    }
}

impl Link {
    /// Moves the session to the server at `addr` if that has long been ahead of the current one.
    pub(super) fn note_revision(&self, addr: &str, reported: u64, patience: Duration, lag: &mut Lag) {
        let own = self.inner.tables.borrow().desired.revision;
        let current = self.inner.current.lock().clone();

        if lag.is_stuck(own, reported, patience, Instant::now()) && self.has_session() && current != addr {
            tracing::info!("the server at {current} sends no changes, so this node turns to the one at {addr}");
            self.inner.fresher_server.send_replace(addr.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_revision_that_stands_still_is_stuck() {
        // Each second has the node's revision and the reported one.
        for (seconds, expected) in [
            (vec![(5, 9), (5, 9)], false),
            (vec![(5, 9), (5, 9), (5, 9)], true),
            (vec![(5, 9), (6, 20), (7, 30), (8, 40)], false),
            (vec![(5, 5), (5, 4), (5, 5), (5, 6)], false),
        ] {
            let start = Instant::now();
            let mut lag = Lag::default();
            let mut is_stuck = false;
            for (second, (own, reported)) in (0..).zip(&seconds) {
                is_stuck = lag.is_stuck(*own, *reported, Duration::from_secs(2), start + Duration::from_secs(second));
            }
            assert_eq!(is_stuck, expected, "{seconds:?}");
        }
    }
}

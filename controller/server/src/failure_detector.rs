//! Node failure detector: derives liveness from the heartbeats received during the current leader's term.

use jiff::Timestamp;
use skiff_api::bug;
use skiff_fleet::{HeartbeatStatus, Heartbeats};
use skiff_reconcile::{Liveness, NodeLiveness};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Evaluation interval.
pub const DETECT_INTERVAL: Duration = Duration::from_millis(100);

/// The number of periods for which this server's delays extend the heartbeat timeout.
const DELAY_WINDOW: usize = 10;
/// A heartbeat waits for the CPU several times between the socket and [`Heartbeats`], while the detector waits once.
const DELAY_FACTOR: u32 = 3;

/// The failure detector. Call [`FailureDetector::next`] every [`DETECT_INTERVAL`].
pub struct NodeMonitor {
    last: Instant,
    /// Scheduling delays of recent calls. A busy server also reads heartbeats late.
    delays: VecDeque<Duration>,
}

impl NodeMonitor {
    /// Starts all timeouts at `now`, because an earlier leader may have renewed the nodes' fencing leases until then.
    pub fn begin(beats: &Heartbeats, now: Instant) -> NodeMonitor {
        if !bug!("new_leader_counts_old_silence") {
            beats.reset_baseline(now);
        }
        NodeMonitor { last: now, delays: VecDeque::new() }
    }

    /// Computes the liveness of `nodes` following `old`. `now` is the monotonic time, and `at` the same moment in
    /// wall-clock time.
    pub fn next<'a>(
        &mut self,
        beats: &Heartbeats,
        nodes: impl Iterator<Item = &'a str>,
        old: &Liveness,
        (now, at): (Instant, Timestamp),
    ) -> Liveness {
        let period = now.duration_since(std::mem::replace(&mut self.last, now));
        // This process was paused, so the missing heartbeats are not the nodes' fault.
        if period > DETECT_INTERVAL * 5 {
            beats.reset_baseline(now);
        }
        self.delays.push_front(period.saturating_sub(DETECT_INTERVAL).min(DETECT_INTERVAL * 5));
        self.delays.truncate(DELAY_WINDOW);
        // Heartbeats after this time may be unread. This allowance does not apply to nodes that are already lost.
        let read_until = now.checked_sub(self.delays.iter().sum::<Duration>() * DELAY_FACTOR).unwrap_or(now);
        let (lost, others): (Vec<_>, Vec<_>) = nodes.partition(|name| old.lost_since(name).is_some());
        let states =
            beats.evaluate(lost.into_iter(), now).into_iter().chain(beats.evaluate(others.into_iter(), read_until));
        let state = |status| match status {
            HeartbeatStatus::Live => NodeLiveness::Live,
            HeartbeatStatus::Late => NodeLiveness::Late,
            HeartbeatStatus::Lost => NodeLiveness::Lost { since: at, lapsed: false },
            HeartbeatStatus::Lapsed => NodeLiveness::Lost { since: at, lapsed: true },
        };
        old.next(states.map(|(name, status)| (name, state(status))), at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_counts_only_while_listening() {
        // The last heartbeat was a minute before the term; evaluation runs at these milliseconds into it.
        let check = |looks: Vec<u64>, expect: NodeLiveness| {
            let (beats, states) = (Heartbeats::new(Default::default()), Instant::now());
            beats.record("n", 0, false, states);
            let at = |ms| states + Duration::from_millis(60_000 + ms);
            let mut judge = NodeMonitor::begin(&beats, at(0));
            let next = |old, ms: &u64| judge.next(&beats, ["n"].into_iter(), &old, (at(*ms), Timestamp::UNIX_EPOCH));
            assert_eq!(looks.iter().fold(Liveness::default(), next).0["n"], expect, "{:?}", looks.last());
        };
        let steadily = |until_ms| (0..=until_ms).step_by(100).collect();
        let lost = |lapsed| NodeLiveness::Lost { since: Timestamp::UNIX_EPOCH, lapsed };
        check(steadily(900), NodeLiveness::Live);
        check(steadily(5500), lost(false));
        check(steadily(5600), lost(true));
        check(vec![100, 9000], NodeLiveness::Live);
        // A busy server that is always 300 ms late still detects the loss, only later.
        let busily = |until_ms| (0..=until_ms).step_by(400).collect();
        check(busily(8000), NodeLiveness::Live);
        check(busily(12_000), lost(true));
    }
}

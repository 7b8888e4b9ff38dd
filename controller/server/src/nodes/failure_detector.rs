//! Node failure detector: derives liveness from the heartbeats and indirect probes of the current leader's term.
//!
//! All timeouts count only the time during which this server was listening, on the monotonic clock.

use jiff::Timestamp;
use skiff_failover::fencing::LAPSED_MS;
use skiff_failover::suspicion::TIMEOUT_MIN;
use skiff_fleet::{HeartbeatStatus, Heartbeats};
use skiff_reconcile::{Liveness, NodeLiveness, Stage};
use skiff_types::bug;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

/// Evaluation interval.
pub const DETECT_INTERVAL: Duration = Duration::from_millis(100);
/// After a longer gap between evaluations, this process was paused.
const PAUSE: Duration = Duration::from_millis(500);

/// The number of periods for which this server's delays extend the heartbeat timeout.
const DELAY_WINDOW: usize = 10;
/// A heartbeat waits for the CPU several times between the socket and [`Heartbeats`], while the detector waits once.
const DELAY_FACTOR: u32 = 3;

/// How long a successful indirect probe shows that a node is up.
const PROBE_VALID: Duration = Duration::from_secs(2);
/// The maximum to which flapping extends a node's timeout. A longer outage is a failure, not a flap.
const EXTENDED_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How long a node keeps an extended timeout after it last needed it.
const EXTENSION_TTL: Duration = Duration::from_secs(300);

/// The operator's limits for a node's silence.
#[derive(Clone, Copy, Debug)]
pub struct NodeTimeouts {
    /// No node is suspected before this, unless it has a timeout of its own.
    pub suspicion: Duration,
    /// The standard conditions and taints change after this.
    pub grace_period: Duration,
}

impl Default for NodeTimeouts {
    fn default() -> Self {
        NodeTimeouts { suspicion: TIMEOUT_MIN, grace_period: Duration::from_secs(50) }
    }
}

/// The facts of a Node object that the failure detector needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct MonitoredNode<'a> {
    pub name: &'a str,
    /// Its own suspicion timeout.
    pub timeout: Option<Duration>,
    /// Its agent has never reported a status, so it runs nothing that could fail over.
    pub is_joining: bool,
    /// Its fenced pods must stop although it may send heartbeats, so it counts as disconnected.
    pub is_being_fenced: bool,
}

/// The failure detector. Call [`NodeMonitor::next`] every [`DETECT_INTERVAL`].
pub struct NodeMonitor {
    timeouts: NodeTimeouts,
    last_evaluated: Instant,
    /// When the next call is due, after the last.
    interval: Duration,
    /// Scheduling delays of recent calls. A busy server also reads heartbeats late.
    delays: VecDeque<Duration>,
    histories: HashMap<String, History>,
}

/// The recent silences of one node.
#[derive(Default)]
struct History {
    silent_for: Duration,
    /// Its timeout as extended by flapping, and when the extension expires.
    extended: Option<(Duration, Instant)>,
    /// The first evaluation at which it was known to get no fencing lease.
    withheld_since: Option<Instant>,
}

impl History {
    fn extended_timeout(&self, now: Instant) -> Duration {
        self.extended.filter(|(_, expires)| now < *expires).map_or(Duration::ZERO, |(timeout, _)| timeout)
    }

    /// The state of a node that is being fenced, whose heartbeats alone would give it the state `heard`.
    fn fenced(&self, heard: NodeLiveness, (now, wall_time): (Instant, Timestamp)) -> NodeLiveness {
        let withheld_for = self.withheld_since.map_or(Duration::ZERO, |since| now.duration_since(since));
        let has_lapsed = withheld_for > Duration::from_millis(LAPSED_MS);

        match heard {
            NodeLiveness::Silent { stage, since, lapsed } => {
                NodeLiveness::Silent { stage, since, lapsed: lapsed || has_lapsed }
            }
            _ => NodeLiveness::Silent { stage: Stage::Disconnected, since: wall_time, lapsed: has_lapsed },
        }
    }

    /// Adds `period` to the silence, or ends the silence if the last heartbeat is newer.
    fn advance(&mut self, since_heartbeat: Duration, period: Duration, was_suspected: bool, now: Instant) {
        let outage = self.silent_for;
        self.silent_for = since_heartbeat.min(outage + period);

        let is_flap = since_heartbeat < outage && (TIMEOUT_MIN..EXTENDED_TIMEOUT_MAX).contains(&outage);
        let extended = self.extended_timeout(now);
        if is_flap && (was_suspected || !extended.is_zero()) {
            self.extended = Some(((outage * 2).clamp(extended, EXTENDED_TIMEOUT_MAX), now + EXTENSION_TTL));
        }
    }
}

/// What is known about a node whose heartbeats have stopped.
struct Silence {
    length: Duration,
    responds_to_peers: bool,
    has_lapsed: bool,
}

impl Silence {
    /// `None` while the silence is within the node's timeout and has no consequences.
    fn stage(&self, timeouts: NodeTimeouts) -> Option<Stage> {
        if self.length >= timeouts.grace_period {
            return Some(Stage::Unreachable);
        }
        if self.length < timeouts.suspicion {
            // Fenced pods stop with their lease, so a long timeout must not delay their move.
            return self.has_lapsed.then_some(Stage::Disconnected);
        }

        Some(if self.responds_to_peers { Stage::Disconnected } else { Stage::Suspected })
    }
}

impl NodeMonitor {
    /// Starts all timeouts at `now`, because an earlier leader may have renewed the nodes' fencing leases until then.
    pub fn begin(heartbeats: &Heartbeats, timeouts: NodeTimeouts, now: Instant) -> NodeMonitor {
        if !bug!("new_leader_counts_old_silence") {
            heartbeats.reset_baseline(now);
        }
        let interval = DETECT_INTERVAL;
        NodeMonitor { timeouts, last_evaluated: now, interval, delays: VecDeque::new(), histories: HashMap::new() }
    }

    /// Notes that the next call was put off until `time` on purpose, so that the wait does not count as a delay.
    pub fn rested_until(&mut self, time: Instant) {
        self.interval = time.saturating_duration_since(self.last_evaluated).max(DETECT_INTERVAL);
    }

    /// Computes the liveness that follows `old`. `now` is the monotonic time, and `wall_time` the same moment in
    /// wall-clock time.
    pub fn next(
        &mut self,
        heartbeats: &Heartbeats,
        nodes: &[MonitoredNode<'_>],
        old: &Liveness,
        (now, wall_time): (Instant, Timestamp),
    ) -> Liveness {
        let period = now.duration_since(self.last_evaluated);
        self.last_evaluated = now;
        if period > PAUSE {
            heartbeats.reset_baseline(now);
        }
        let interval = std::mem::replace(&mut self.interval, DETECT_INTERVAL);
        self.delays.push_front(period.saturating_sub(interval).min(PAUSE));
        self.delays.truncate(DELAY_WINDOW);
        let mut histories = std::mem::replace(&mut self.histories, HashMap::with_capacity(nodes.len()));

        // Heartbeats after this time may be unread. This allowance does not apply to nodes that are already silent.
        let read_until = now.checked_sub(self.delays.iter().sum::<Duration>() * DELAY_FACTOR).unwrap_or(now);
        let silent = old.0.iter().filter(|(_, state)| matches!(state, NodeLiveness::Silent { .. }));
        let silent: BTreeSet<_> = silent.map(|(name, _)| name.as_str()).collect();

        // When most nodes are silent, the fault is not theirs, and their timeouts are not extended.
        let is_partitioned = old.is_partitioned();
        let mut observed = Vec::with_capacity(nodes.len());
        for &MonitoredNode { name, timeout, is_joining, is_being_fenced } in nodes {
            let since_heartbeat = heartbeats.silence(name, now).unwrap_or(Duration::MAX);
            let was_silent = silent.contains(name);
            let was_suspected = was_silent && old.lost_since(name).is_some() && !is_partitioned;
            let (key, history) = histories.remove_entry(name).unwrap_or_else(|| (name.to_owned(), History::default()));
            let history = self.histories.entry(key).or_insert(history);
            history.advance(since_heartbeat, period.min(PAUSE), was_suspected, now);

            // When thousands of nodes join at once, the last ones connect long after their Nodes were created.
            let is_awaited =
                is_joining && since_heartbeat == Duration::MAX && history.silent_for < self.timeouts.grace_period;
            let evaluated_at = if was_silent { now } else { read_until };
            let status = if is_awaited { HeartbeatStatus::Live } else { heartbeats.evaluate(name, evaluated_at) };

            let state = match status {
                HeartbeatStatus::Live if since_heartbeat <= TIMEOUT_MIN => NodeLiveness::Live,
                HeartbeatStatus::Live => NodeLiveness::Awaited,
                HeartbeatStatus::Late => NodeLiveness::Late,
                HeartbeatStatus::Lost | HeartbeatStatus::Lapsed => {
                    let configured = timeout.unwrap_or(self.timeouts.suspicion);
                    let timeouts =
                        NodeTimeouts { suspicion: configured.max(history.extended_timeout(now)), ..self.timeouts };
                    let reached_at = heartbeats.probes.reached_at(name);
                    let silence = Silence {
                        length: history.silent_for,
                        responds_to_peers: reached_at.is_some_and(|reached| read_until < reached + PROBE_VALID),
                        has_lapsed: status == HeartbeatStatus::Lapsed,
                    };
                    let silent = |stage| NodeLiveness::Silent { stage, since: wall_time, lapsed: silence.has_lapsed };
                    silence.stage(timeouts).map_or(NodeLiveness::Late, silent)
                }
            };
            history.withheld_since = history.withheld_since.or(Some(now)).filter(|_| was_silent);
            let state = if is_being_fenced { history.fenced(state, (now, wall_time)) } else { state };
            observed.push((name.to_owned(), state));
        }

        old.next(observed, wall_time)
    }
}

#[cfg(test)]
mod tests;

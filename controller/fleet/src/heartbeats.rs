//! Node heartbeats: the failure detector, and the revision that each node has applied.
//!
//! The detector is adaptive. A node is lost after a gap that is long relative to its own past intervals, and never
//! before [`FailureDetector::silence_min`]. A distant node gets more time, because each lost packet costs it round
//! trips. After a leader change or a pause of this server, gaps are measured from that moment.

use crate::health::HealthReports;
use crate::indirect_probes::IndirectProbes;
use parking_lot::Mutex;
use skiff_daemon::metrics::{self, labels};
use skiff_failover::fencing::{LAPSED_MS, LEASE_MS};
use skiff_types::bug;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The heartbeat interval. It doubles at [`LARGE_CLUSTER_NODES`] nodes, and triples at [`HUGE_CLUSTER_NODES`].
pub const INTERVAL: Duration = Duration::from_millis(250);
/// The cluster size at which heartbeats would use too much server CPU. Failures are then detected slightly later.
const LARGE_CLUSTER_NODES: usize = 2000;
const HUGE_CLUSTER_NODES: usize = 3000;
/// The number of past intervals remembered per node, which covers several seconds.
const SAMPLES: usize = 40;

/// How long a node that announced a clean stop counts as live: the length of a restart or an upgrade.
pub const RESTART_GRACE: Duration = Duration::from_secs(30);
/// How long a server waits for its first heartbeat from a node, which may be joining, or restarting together with the
/// server.
const FIRST_BEAT_GRACE: Duration = Duration::from_secs(10);

fn interval_at(node_count: usize) -> Duration {
    match node_count {
        ..LARGE_CLUSTER_NODES => INTERVAL,
        LARGE_CLUSTER_NODES..HUGE_CLUSTER_NODES => INTERVAL * 2,
        _ => INTERVAL * 3,
    }
}

/// The timeout bounds of the failure detector.
#[derive(Clone, Copy, Debug)]
pub struct FailureDetector {
    /// No node is suspected before this.
    pub silence_min: Duration,
    /// Every node is suspected after this.
    pub silence_max: Duration,
}

impl Default for FailureDetector {
    fn default() -> Self {
        FailureDetector { silence_min: Duration::from_millis(1000), silence_max: Duration::from_millis(3000) }
    }
}

impl FailureDetector {
    /// The timeout for a node with these past intervals: twice their mean plus six standard deviations, clamped to the
    /// bounds.
    pub fn limit(&self, intervals: impl Iterator<Item = Duration> + Clone) -> Duration {
        let count = intervals.clone().count();
        if count < 8 {
            return self.silence_min * 2;
        }

        let mean = intervals.clone().map(|interval| interval.as_secs_f64()).sum::<f64>() / count as f64;
        let variance = intervals.map(|interval| (interval.as_secs_f64() - mean).powi(2)).sum::<f64>() / count as f64;
        let limit = Duration::from_secs_f64(mean * 2.0 + 6.0 * variance.sqrt());
        limit.clamp(self.silence_min, self.silence_max)
    }
}

/// A node's heartbeat status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatStatus {
    Live,
    /// Past the minimum timeout, but not past this node's own.
    Late,
    /// Past its timeout.
    Lost,
    /// Unreachable for so long that its fencing lease expired and it stopped its fenced pods.
    Lapsed,
}

struct Node {
    last_heartbeat: Instant,
    intervals: VecDeque<Duration>,
    applied: u64,
    stopping: bool,
    needs_lease: bool,
    /// The addition to its minimum timeout for its distance.
    allowance: Duration,
    /// The CAs that it trusts, and the issuer of its certificate.
    trust_state: String,
}

/// The heartbeats of all nodes, as this server receives them.
pub struct Heartbeats {
    /// What other nodes report about those whose heartbeats are overdue.
    pub probes: IndirectProbes,
    pub health: HealthReports,
    detector: FailureDetector,
    nodes: Mutex<HashMap<String, Node>>,
    /// Nodes that were evaluated before their first heartbeat, with the time of the first evaluation.
    awaited_nodes: Mutex<BTreeMap<String, Instant>>,
    /// Gaps are measured from here: when this server became leader or resumed after a pause.
    listening_since: Mutex<Instant>,
    applied: watch::Sender<u64>,
    /// When this server started to receive heartbeats.
    started_at: Instant,
}

impl Heartbeats {
    pub fn new(detector: FailureDetector) -> Self {
        Heartbeats {
            probes: IndirectProbes::default(),
            health: HealthReports::default(),
            detector,
            nodes: Mutex::default(),
            awaited_nodes: Mutex::default(),
            listening_since: Mutex::new(Instant::now()),
            applied: watch::Sender::new(0),
            started_at: Instant::now(),
        }
    }

    fn nodes(&self) -> parking_lot::MutexGuard<'_, HashMap<String, Node>> {
        self.nodes.lock()
    }

    /// Records a heartbeat. Returns true if the node was not known before.
    pub fn record(&self, name: &str, applied: u64, stopping: bool, now: Instant) -> bool {
        let mut nodes = self.nodes();
        let mut is_new = false;
        let node = nodes.entry(name.to_owned()).or_insert_with(|| {
            is_new = true;
            Node {
                last_heartbeat: now,
                intervals: VecDeque::new(),
                applied: 0,
                stopping: false,
                needs_lease: false,
                allowance: Duration::ZERO,
                trust_state: String::new(),
            }
        });

        let interval = now.duration_since(node.last_heartbeat);
        // An outage is not a sample of the normal interval.
        if !is_new && interval < self.detector.silence_max {
            if node.intervals.len() == SAMPLES {
                node.intervals.pop_front();
            }
            node.intervals.push_back(interval);
        }

        node.last_heartbeat = now;
        node.stopping = stopping;

        if applied != node.applied {
            node.applied = applied;
            self.applied.send_modify(|generation| *generation += 1);
        }
        is_new
    }

    /// The current heartbeat interval.
    pub fn interval(&self) -> Duration {
        interval_at(self.nodes().len())
    }

    /// Records whether a node requests a fencing lease.
    pub(crate) fn set_needs_lease(&self, name: &str, needs_lease: bool) {
        if let Some(node) = self.nodes().get_mut(name) {
            node.needs_lease = needs_lease;
        }
    }

    /// Records the round trip that a node has measured to this server.
    pub(crate) fn set_round_trip(&self, name: &str, round_trip: Duration) {
        if let Some(node) = self.nodes().get_mut(name) {
            node.allowance = skiff_proto::round_trip::allowance(round_trip);
        }
    }

    /// Whether to send this node fewer progress updates. A new leader's fencing lease is only valid after one.
    pub(crate) fn allows_slow_progress(&self, name: &str) -> bool {
        let nodes = self.nodes();
        nodes.len() >= LARGE_CLUSTER_NODES && nodes.get(name).is_some_and(|node| !node.needs_lease)
    }

    /// Records a node's self-reported trusted CAs and certificate issuer.
    pub fn set_trust_state(&self, name: &str, trust_state: String) {
        if let Some(node) = self.nodes().get_mut(name)
            && node.trust_state != trust_state
        {
            node.trust_state = trust_state;
        }
    }

    /// The trust state of each node that has reported one.
    pub fn trust_states(&self) -> BTreeMap<String, String> {
        let nodes = self.nodes();
        let reported = nodes.iter().filter(|(_, node)| !node.trust_state.is_empty());
        reported.map(|(name, node)| (name.clone(), node.trust_state.clone())).collect()
    }

    /// Subscribes to changes in any node's applied revision.
    pub fn acknowledgements(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Measures gaps from `now` on.
    pub fn reset_baseline(&self, now: Instant) {
        *self.listening_since.lock() = now;
    }

    /// Whether a silence exceeds the node's timeout, which is only computed if it could.
    fn is_past_limit(&self, node: &Node, silence: Duration, node_count: usize) -> bool {
        // The samples may predate a growth of the interval.
        let limit_min = self.detector.silence_min.max(interval_at(node_count) * 2) + node.allowance;
        silence > limit_min && silence > self.detector.limit(node.intervals.iter().copied())
    }

    /// A node's status. For one without any heartbeat, the gap starts when this server began to listen.
    pub fn evaluate(&self, name: &str, now: Instant) -> HeartbeatStatus {
        let since = *self.listening_since.lock();
        let nodes = self.nodes();
        let node = nodes.get(name);

        let is_restarting = match node {
            Some(node) => node.stopping && now.duration_since(node.last_heartbeat) < RESTART_GRACE,
            None => {
                let mut awaited_nodes = self.awaited_nodes.lock();
                let awaited_since = *awaited_nodes.entry(name.to_owned()).or_insert(now);
                now.duration_since(awaited_since) < FIRST_BEAT_GRACE
            }
        };
        let silence = now.duration_since(node.map_or(since, |node| node.last_heartbeat.max(since)));
        let is_lost =
            node.map_or(silence > self.detector.silence_max, |node| self.is_past_limit(node, silence, nodes.len()));
        let lapsed_ms = if bug!("no_margin_after_the_lease") { LEASE_MS } else { LAPSED_MS };

        match silence {
            _ if is_restarting => HeartbeatStatus::Live,
            silence if is_lost && silence.as_millis() > u128::from(lapsed_ms) => HeartbeatStatus::Lapsed,
            _ if is_lost => HeartbeatStatus::Lost,
            silence if silence > self.detector.silence_min => HeartbeatStatus::Late,
            _ => HeartbeatStatus::Live,
        }
    }

    /// The lowest revision applied by a live node, or `u64::MAX` if there is none. Lost nodes are ignored, because they
    /// serve no traffic. A node without a first heartbeat counts as 0 until the maximum timeout.
    pub fn least_applied<'a>(&self, node_names: impl Iterator<Item = &'a str>, now: Instant) -> u64 {
        let uptime = now.duration_since(self.started_at);
        let nodes = self.nodes();
        let applied = node_names.filter_map(|name| match nodes.get(name) {
            Some(node) => (!self.is_past_limit(node, now.duration_since(node.last_heartbeat), nodes.len()))
                .then_some(node.applied),
            None => (uptime <= self.detector.silence_max).then_some(0),
        });
        applied.min().unwrap_or(u64::MAX)
    }

    /// The time since a node's last heartbeat.
    pub fn silence(&self, name: &str, now: Instant) -> Option<Duration> {
        self.nodes().get(name).map(|node| now.duration_since(node.last_heartbeat))
    }

    /// For how long a node's heartbeats have been missing, not counting the time that a restart or a first connection
    /// may take.
    pub fn absence(&self, name: &str, now: Instant) -> Duration {
        let (since, grace) = match self.nodes().get(name) {
            Some(node) => (node.last_heartbeat, if node.stopping { RESTART_GRACE } else { Duration::ZERO }),
            None => (self.started_at, FIRST_BEAT_GRACE),
        };
        now.duration_since(since).saturating_sub(grace)
    }

    /// The silence of a node whose agent has announced its stop. Its machine may be down before [`Self::absence`]
    /// grows.
    pub fn stopped_for(&self, name: &str, now: Instant) -> Duration {
        let nodes = self.nodes();
        let stopped = nodes.get(name).filter(|node| node.stopping);
        stopped.map_or(Duration::ZERO, |node| now.duration_since(node.last_heartbeat))
    }

    /// Per-node metrics in the Prometheus text format.
    pub fn metrics(&self, now: Instant) -> String {
        let nodes = self.nodes();
        let nodes: BTreeMap<_, _> = nodes.iter().collect();
        let family = |name: &str, help: &str, value: &dyn Fn(&Node) -> f64| {
            metrics::family(name, help, nodes.iter().map(|(node, state)| (labels(&[("node", node)]), value(state))))
        };

        let help = "Latest revision that a node's Service rules and DNS reflect.";
        let applied = family("skiff_node_applied_revision", help, &|node| node.applied as f64);
        let silence = family("skiff_node_silence_seconds", "Time since a node's last heartbeat.", &|node| {
            now.duration_since(node.last_heartbeat).as_millis() as f64 / 1e3
        });
        applied + &silence
    }

    /// Forgets a node that left the cluster.
    pub fn forget(&self, name: &str) {
        self.nodes().remove(name);
        self.awaited_nodes.lock().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_adapts_to_interval_variance() {
        let check = |intervals: &[u64], expected: u64| {
            let limit = FailureDetector::default().limit(intervals.iter().map(|ms| Duration::from_millis(*ms)));
            assert_eq!(limit.as_millis() as u64, expected, "{intervals:?}");
        };

        check(&[250; 20], 1000);
        check(&[250; 3], 2000);
        check(&[100, 900, 100, 900, 100, 900, 100, 900], 3000);
    }

    /// Two nodes stop at the same time, and the irregular one is late before it is lost.
    #[test]
    fn an_irregular_node_is_late_before_it_is_lost() {
        let heartbeats = Heartbeats::new(FailureDetector::default());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);

        for ms in 0..=10_000u64 {
            if ms % 250 == 0 {
                heartbeats.record("regular", 0, false, at(ms));
            }
            if [0, 100].contains(&(ms % 1000)) {
                heartbeats.record("irregular", 0, false, at(ms));
            }
        }

        for (ms, expected) in [
            (900, (HeartbeatStatus::Live, HeartbeatStatus::Live)),
            (1100, (HeartbeatStatus::Lost, HeartbeatStatus::Late)),
            (3100, (HeartbeatStatus::Lost, HeartbeatStatus::Lost)),
            (5400, (HeartbeatStatus::Lost, HeartbeatStatus::Lost)),
            (5700, (HeartbeatStatus::Lapsed, HeartbeatStatus::Lapsed)),
        ] {
            let status = |name| heartbeats.evaluate(name, at(10_000 + ms));
            assert_eq!((status("regular"), status("irregular")), expected, "{ms} ms");
        }
    }

    #[test]
    fn gap_is_measured_from_baseline() {
        let heartbeats = Heartbeats::new(FailureDetector::default());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);

        for i in 0..20 {
            heartbeats.record("n1", i, false, at(i * 250));
        }
        let is_lost = |ms| heartbeats.evaluate("n1", at(ms)) == HeartbeatStatus::Lost;

        assert!(!is_lost(5000) && is_lost(6000));
        heartbeats.reset_baseline(at(6000));
        assert!(!is_lost(6500) && is_lost(7100));

        let applied = |name, ms| heartbeats.least_applied([name].into_iter(), at(ms));
        assert_eq!(applied("n1", 5000), 19);
        assert_eq!(applied("n1", 9000), u64::MAX, "an unreachable node blocks nothing");
        assert_eq!(applied("n2", 1000), 0, "a node with no heartbeat yet may be alive");
        assert_eq!(applied("n2", 9000), u64::MAX);
    }

    #[test]
    fn a_restarting_node_is_not_lost() {
        let heartbeats = Heartbeats::new(FailureDetector::default());
        let start = Instant::now();
        let check = |name: &str, seconds: u64, expected| {
            let status = heartbeats.evaluate(name, start + Duration::from_secs(seconds));
            assert_eq!(status, expected, "{name} after {seconds} s");
        };

        heartbeats.record("stopped", 0, true, start);
        heartbeats.record("crashed", 0, false, start);
        check("crashed", 4, HeartbeatStatus::Lost);
        check("stopped", 29, HeartbeatStatus::Live);
        check("stopped", 31, HeartbeatStatus::Lapsed);
        check("joining", 100, HeartbeatStatus::Live);
        check("joining", 109, HeartbeatStatus::Live);
        check("joining", 111, HeartbeatStatus::Lapsed);

        heartbeats.record("stopped", 0, false, start + Duration::from_secs(1));
        check("stopped", 5, HeartbeatStatus::Lost);
    }

    #[test]
    fn many_nodes_beat_less_often() {
        let heartbeats = Heartbeats::new(FailureDetector::default());
        for (nodes, expected_ms) in
            [(1, 250), (LARGE_CLUSTER_NODES - 1, 250), (LARGE_CLUSTER_NODES, 500), (HUGE_CLUSTER_NODES, 750)]
        {
            for n in 0..nodes {
                heartbeats.record(&n.to_string(), 0, false, Instant::now());
            }
            assert_eq!(heartbeats.interval().as_millis(), expected_ms, "{nodes}");
        }
    }

    #[test]
    fn a_growing_cluster_relaxes_timeouts_but_not_the_progress_of_fenced_nodes() {
        let heartbeats = Heartbeats::new(FailureDetector::default());
        let start = Instant::now();
        for beat in 0..=20 {
            heartbeats.record("n", 0, false, start + INTERVAL * beat);
        }
        let status = |missed: u32| heartbeats.evaluate("n", start + INTERVAL * (20 + missed));
        assert_eq!(status(5), HeartbeatStatus::Lost);
        assert!(!heartbeats.allows_slow_progress("n"));

        for n in 0..HUGE_CLUSTER_NODES {
            heartbeats.record(&n.to_string(), 0, false, start);
        }
        assert_eq!([status(5), status(7)], [HeartbeatStatus::Late, HeartbeatStatus::Lost]);
        assert!(heartbeats.allows_slow_progress("n"));

        heartbeats.set_needs_lease("n", true);
        assert!(!heartbeats.allows_slow_progress("n"));
    }
}

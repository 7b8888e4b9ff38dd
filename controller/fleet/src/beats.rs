//! Heartbeats: who is heard of, who is lost, and what each node has taken in.
//!
//! Suspicion adapts: a node is lost after a silence that is long *for it*, judged by the spread of its own past intervals, and
//! never sooner than [`Detector::silence_min`]. A new leader, and a server that was itself stopped for a while, count silence only from when
//! they (again) listened.

use skiff_daemon::metrics::{self, labels};

use skiff_api::bug;
use skiff_api::fencing::{LAPSED_MS, LEASE_MS};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How often agents send; half as often where there are [`MANY`].
pub const INTERVAL: Duration = Duration::from_millis(250);
/// Nodes whose heartbeats would take too much of a server's processor. Their losses are noticed a little later.
const MANY: usize = 2000;
/// Past intervals that are remembered for each node: some seconds' worth.
const SAMPLES: usize = 40;

/// How long a node that announced a clean stop counts as live: the length of a restart or an upgrade.
pub const RESTART_GRACE: Duration = Duration::from_secs(30);
/// How long a server waits for its first heartbeat from a node, which may be joining, or restarting together with the server.
const FIRST_BEAT_GRACE: Duration = Duration::from_secs(10);

/// When a silence means loss.
#[derive(Clone, Copy, Debug)]
pub struct Detector {
    /// No node is suspected before this.
    pub silence_min: Duration,
    /// Every node is suspected after this.
    pub silence_max: Duration,
}

impl Default for Detector {
    fn default() -> Self {
        Detector { silence_min: Duration::from_millis(1000), silence_max: Duration::from_millis(3000) }
    }
}

impl Detector {
    /// The longest silence that is still normal for a node with these past intervals: their mean and six deviations, in bounds.
    pub fn limit(&self, intervals: impl Iterator<Item = Duration> + Clone) -> Duration {
        let count = intervals.clone().count();
        if count < 8 {
            return self.silence_min * 2;
        }
        let mean = intervals.clone().map(|d| d.as_secs_f64()).sum::<f64>() / count as f64;
        let variance = intervals.map(|d| (d.as_secs_f64() - mean).powi(2)).sum::<f64>() / count as f64;
        let limit = Duration::from_secs_f64(mean * 2.0 + 6.0 * variance.sqrt());
        limit.clamp(self.silence_min, self.silence_max)
    }
}

/// How a node is heard of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hearing {
    Live,
    /// Silent for longer than any node is suspected before, though not for longer than is normal for this one.
    Late,
    /// Silent for too long.
    Lost,
    /// For so long that it has ended what must not run twice.
    Lapsed,
}

struct Node {
    last: Instant,
    intervals: VecDeque<Duration>,
    applied: u64,
    stopping: bool,
    /// Whom it trusts, and whose certificate it shows.
    stance: String,
}

/// All nodes' heartbeats, as this server hears them.
pub struct Beats {
    detector: Detector,
    nodes: Mutex<BTreeMap<String, Node>>,
    /// Nodes that were judged before their first heartbeat, and when that was first done.
    awaited: Mutex<BTreeMap<String, Instant>>,
    /// Silence counts from here: when this server began to lead, or woke from a pause.
    listening_since: Mutex<Instant>,
    applied: watch::Sender<u64>,
    /// When this server began to hear heartbeats.
    begun: Instant,
}

impl Beats {
    pub fn new(detector: Detector) -> Self {
        Beats {
            detector,
            nodes: Mutex::default(),
            awaited: Mutex::default(),
            listening_since: Mutex::new(Instant::now()),
            applied: watch::Sender::new(0),
            begun: Instant::now(),
        }
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Node>> {
        self.nodes.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Takes a heartbeat; true if the node was not known before (or said goodbye).
    pub fn beat(&self, name: &str, applied: u64, stopping: bool, now: Instant) -> bool {
        let mut nodes = self.nodes();
        let mut new = false;
        let node = nodes.entry(name.to_owned()).or_insert_with(|| {
            new = true;
            Node { last: now, intervals: VecDeque::new(), applied: 0, stopping: false, stance: String::new() }
        });
        let interval = now.duration_since(node.last);
        // An interval that was itself a loss says nothing about what is normal.
        if !new && interval < self.detector.silence_max {
            if node.intervals.len() == SAMPLES {
                node.intervals.pop_front();
            }
            node.intervals.push_back(interval);
        }
        (node.last, node.stopping) = (now, stopping);
        if applied != node.applied {
            node.applied = applied;
            self.applied.send_modify(|n| *n += 1);
        }
        new
    }

    /// How often each node shall beat now.
    pub fn interval(&self) -> Duration {
        if self.nodes().len() < MANY { INTERVAL } else { INTERVAL * 2 }
    }

    /// Notes whom a node trusts and whose certificate it shows, as it says itself.
    pub fn stands(&self, name: &str, stance: String) {
        if let Some(node) = self.nodes().get_mut(name)
            && node.stance != stance
        {
            node.stance = stance;
        }
    }

    /// Where each node stands that has said so.
    pub fn stances(&self) -> BTreeMap<String, String> {
        let nodes = self.nodes();
        let said = nodes.iter().filter(|(_, node)| !node.stance.is_empty());
        said.map(|(name, node)| (name.clone(), node.stance.clone())).collect()
    }

    /// A change of any node's acknowledgement wakes this.
    pub fn acknowledgements(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Counts silence from now on only.
    pub fn listen_anew(&self, now: Instant) {
        *self.listening_since.lock().unwrap_or_else(|e| e.into_inner()) = now;
    }

    /// The longest silence that is normal for a node.
    fn limit(&self, node: &Node) -> Duration {
        self.detector.limit(node.intervals.iter().copied())
    }

    /// How each of the `known` nodes is heard of. One that was never heard of counts from when this server began to listen.
    pub fn judge<'a>(&self, known: impl Iterator<Item = &'a str>, now: Instant) -> BTreeMap<String, Hearing> {
        let since = *self.listening_since.lock().unwrap_or_else(|e| e.into_inner());
        let nodes = self.nodes();
        let lapsed_ms = if bug!("no_margin_after_the_lease") { LEASE_MS } else { LAPSED_MS };
        let mut awaited = self.awaited.lock().unwrap_or_else(|e| e.into_inner());
        let mut judge = |name: &str| {
            let node = nodes.get(name);
            let silence = now.duration_since(node.map_or(since, |node| node.last.max(since)));
            let limit = node.map_or(self.detector.silence_max, |node| self.limit(node));
            let is_restarting = match node {
                Some(node) => node.stopping && now.duration_since(node.last) < RESTART_GRACE,
                None => now.duration_since(*awaited.entry(name.to_owned()).or_insert(now)) < FIRST_BEAT_GRACE,
            };
            match silence {
                _ if is_restarting => Hearing::Live,
                silence if silence > limit && silence.as_millis() > u128::from(lapsed_ms) => Hearing::Lapsed,
                silence if silence > limit => Hearing::Lost,
                silence if silence > self.detector.silence_min => Hearing::Late,
                _ => Hearing::Live,
            }
        };
        known.map(|name| (name.to_owned(), judge(name))).collect()
    }

    /// The revision that every live node has taken in; the largest number where none lives. A node that is silent is not live: it serves nobody who would notice. One that was not heard of
    /// yet may be, until it would have been.
    pub fn least_applied<'a>(&self, known: impl Iterator<Item = &'a str>, now: Instant) -> u64 {
        let heard_since = now.duration_since(self.begun);
        let nodes = self.nodes();
        let applied = known.filter_map(|name| match nodes.get(name) {
            Some(node) => (now.duration_since(node.last) <= self.limit(node)).then_some(node.applied),
            None => (heard_since <= self.detector.silence_max).then_some(0),
        });
        applied.min().unwrap_or(u64::MAX)
    }

    /// What is known of each node, in the Prometheus text format.
    pub fn metrics(&self, now: Instant) -> String {
        let nodes = self.nodes();
        let family = |name: &str, help: &str, value: &dyn Fn(&Node) -> f64| {
            metrics::family(name, help, nodes.iter().map(|(node, known)| (labels(&[("node", node)]), value(known))))
        };
        let help = "Latest revision that a node's Service rules and DNS reflect.";
        family("skiff_node_applied_revision", help, &|node| node.applied as f64)
            + &family("skiff_node_silence_seconds", "Time since a node's last heartbeat.", &|node| {
                now.duration_since(node.last).as_millis() as f64 / 1e3
            })
    }

    /// Forgets a node that left the cluster.
    pub fn forget(&self, name: &str) {
        self.nodes().remove(name);
        self.awaited.lock().unwrap_or_else(|e| e.into_inner()).remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_adapts_to_how_regular_a_node_is() {
        let check = |intervals: &[u64], expect: u64| {
            let limit = Detector::default().limit(intervals.iter().map(|ms| Duration::from_millis(*ms)));
            assert_eq!(limit.as_millis() as u64, expect, "{intervals:?}");
        };
        check(&[250; 20], 1000);
        check(&[250; 3], 2000);
        check(&[100, 900, 100, 900, 100, 900, 100, 900], 3000);
    }

    /// Two nodes that fall silent in the same moment: the irregular one is late before it is lost.
    #[test]
    fn an_irregular_node_is_late_before_it_is_lost() {
        let beats = Beats::new(Detector::default());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for ms in 0..=10_000u64 {
            if ms % 250 == 0 {
                beats.beat("regular", 0, false, at(ms));
            }
            if [0, 100].contains(&(ms % 1000)) {
                beats.beat("irregular", 0, false, at(ms));
            }
        }
        let check = |ms: u64, expect| {
            let heard = beats.judge(["regular", "irregular"].into_iter(), at(10_000 + ms));
            assert_eq!((heard["regular"], heard["irregular"]), expect, "{ms} ms");
        };
        check(900, (Hearing::Live, Hearing::Live));
        check(1100, (Hearing::Lost, Hearing::Late));
        check(3100, (Hearing::Lost, Hearing::Lost));
        check(5400, (Hearing::Lost, Hearing::Lost));
        check(5700, (Hearing::Lapsed, Hearing::Lapsed));
    }

    #[test]
    fn silence_counts_from_when_this_server_listened() {
        let beats = Beats::new(Detector::default());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for i in 0..20 {
            beats.beat("n1", i, false, at(i * 250));
        }
        let lost = |ms| beats.judge(["n1"].into_iter(), at(ms))["n1"] == Hearing::Lost;
        assert!(!lost(5000) && lost(6000));
        beats.listen_anew(at(6000));
        assert!(!lost(6500) && lost(7100));
        let applied = |name, ms| beats.least_applied([name].into_iter(), at(ms));
        assert_eq!(applied("n1", 5000), 19);
        assert_eq!(applied("n1", 9000), u64::MAX, "a silent node holds up nobody");
        assert_eq!(applied("n2", 1000), 0, "who was not heard of yet may live");
        assert_eq!(applied("n2", 9000), u64::MAX);
    }

    #[test]
    fn a_restarting_node_is_not_lost() {
        let beats = Beats::new(Detector::default());
        let start = Instant::now();
        let check = |name: &str, seconds: u64, expect| {
            let heard = beats.judge([name].into_iter(), start + Duration::from_secs(seconds));
            assert_eq!(heard[name], expect, "{name} after {seconds} s");
        };
        beats.beat("stopped", 0, true, start);
        beats.beat("crashed", 0, false, start);
        check("crashed", 4, Hearing::Lost);
        check("stopped", 29, Hearing::Live);
        check("stopped", 31, Hearing::Lapsed);
        check("joining", 100, Hearing::Live);
        check("joining", 109, Hearing::Live);
        check("joining", 111, Hearing::Lapsed);
        beats.beat("stopped", 0, false, start + Duration::from_secs(1));
        check("stopped", 5, Hearing::Lost);
    }

    #[test]
    fn many_nodes_beat_half_as_often() {
        let beats = Beats::new(Detector::default());
        let check = |nodes: usize, expect_ms: u128| {
            for n in 0..nodes {
                beats.beat(&n.to_string(), 0, false, Instant::now());
            }
            assert_eq!(beats.interval().as_millis(), expect_ms, "{nodes}");
        };
        check(1, 250);
        check(MANY - 1, 250);
        check(MANY, 500);
    }
}

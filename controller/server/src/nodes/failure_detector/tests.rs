//! The failure detector on a simulated clock.

use super::*;

/// The node `n`, beside one that never misses a heartbeat.
struct Cluster {
    beats: Heartbeats,
    monitor: NodeMonitor,
    liveness: Liveness,
    now: Instant,
    own_timeout: Option<Duration>,
    is_joining: bool,
    is_being_fenced: bool,
}

impl Cluster {
    fn new() -> Cluster {
        let beats = Heartbeats::new(Default::default());
        let now = Instant::now();
        let monitor = NodeMonitor::begin(&beats, NodeTimeouts::default(), now);

        let mut cluster = Cluster {
            beats,
            monitor,
            liveness: Liveness::default(),
            now,
            own_timeout: None,
            is_joining: false,
            is_being_fenced: false,
        };
        cluster.healthy_for(5000);
        cluster
    }

    /// The Node `n` exists, and its agent has not connected yet.
    fn joining() -> Cluster {
        let cluster = Cluster { is_joining: true, ..Cluster::new() };
        cluster.beats.forget("n");
        cluster
    }

    fn step(&mut self, ms: u64, has_heartbeat: bool) -> NodeLiveness {
        self.now += Duration::from_millis(ms);
        self.beats.record("other", 0, false, self.now);
        if has_heartbeat {
            self.beats.record("n", 0, false, self.now);
        }

        let nodes = [
            MonitoredNode {
                name: "n",
                timeout: self.own_timeout,
                is_joining: self.is_joining,
                is_being_fenced: self.is_being_fenced,
            },
            MonitoredNode { name: "other", ..Default::default() },
        ];
        self.liveness = self.monitor.next(&self.beats, &nodes, &self.liveness, (self.now, Timestamp::UNIX_EPOCH));
        self.liveness.0["n"].clone()
    }

    fn healthy_for(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            assert_eq!(self.step(100, true), NodeLiveness::Live);
        }
    }

    fn silent_for(&mut self, ms: u64) -> Option<Stage> {
        for _ in 0..ms / 100 {
            self.step(100, false);
        }
        self.liveness.stage("n")
    }
}

#[test]
fn suspicion_is_fast_and_the_grace_period_is_not() {
    let mut cluster = Cluster::new();

    assert_eq!(cluster.silent_for(1000), None);
    assert_eq!(cluster.silent_for(100), Some(Stage::Suspected));
    assert_eq!(cluster.silent_for(48_800), Some(Stage::Suspected));
    assert_eq!(cluster.silent_for(100), Some(Stage::Unreachable));
}

#[test]
fn a_new_leader_starts_every_timeout_again() {
    let mut cluster = Cluster::new();
    cluster.silent_for(60_000);
    cluster.monitor = NodeMonitor::begin(&cluster.beats, NodeTimeouts::default(), cluster.now);
    cluster.liveness = Liveness::default();

    assert_eq!(cluster.step(100, false), NodeLiveness::Awaited);
    assert_eq!(cluster.silent_for(5400), Some(Stage::Suspected));
    assert!(!cluster.liveness.has_lapsed("n"));
    cluster.silent_for(100);
    assert!(cluster.liveness.has_lapsed("n"));
}

#[test]
fn a_pause_of_the_server_neither_counts_nor_restarts_the_grace_period() {
    let mut cluster = Cluster::new();
    cluster.silent_for(30_000);

    assert_eq!(cluster.step(600_000, false), NodeLiveness::Awaited);
    assert_eq!(cluster.silent_for(10_000), Some(Stage::Suspected));
    assert_eq!(cluster.silent_for(10_000), Some(Stage::Unreachable));
}

#[test]
fn a_busy_server_detects_a_loss_later() {
    let mut cluster = Cluster::new();
    let states: Vec<_> = (0..30).map(|_| cluster.step(400, false)).collect();

    assert_eq!(states[19], NodeLiveness::Awaited);
    assert!(cluster.liveness.has_lapsed("n"));
}

#[test]
fn resting_between_evaluations_does_not_delay_detection() {
    let mut cluster = Cluster::new();
    for _ in 0..20 {
        cluster.monitor.rested_until(cluster.now + Duration::from_millis(256));
        assert_eq!(cluster.step(256, true), NodeLiveness::Live);
    }

    assert_eq!(cluster.silent_for(1100), Some(Stage::Suspected));
}

#[test]
fn a_flapping_node_earns_a_longer_timeout_for_a_while() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.silent_for(2000), Some(Stage::Suspected));

    for _ in 0..3 {
        cluster.healthy_for(200_000);
        assert_eq!(cluster.silent_for(2000), None);
    }
    assert_eq!(cluster.silent_for(4000), Some(Stage::Suspected));

    cluster.healthy_for(300_000);
    assert_eq!(cluster.silent_for(1100), Some(Stage::Suspected));
}

#[test]
fn a_reboot_earns_nothing() {
    let mut cluster = Cluster::new();
    cluster.silent_for(20_000);
    cluster.healthy_for(5000);

    assert_eq!(cluster.silent_for(1100), Some(Stage::Suspected));
}

#[test]
fn a_nodes_own_timeout_delays_suspicion_but_not_fencing() {
    let mut cluster = Cluster::new();
    cluster.own_timeout = Some(Duration::from_secs(20));

    assert_eq!(cluster.silent_for(5500), None);
    assert_eq!(cluster.silent_for(100), Some(Stage::Disconnected));
    assert!(cluster.liveness.has_lapsed("n"));
    assert_eq!(cluster.silent_for(14_400), Some(Stage::Suspected));
}

#[test]
fn a_node_that_responds_to_peers_is_lost_only_after_the_grace_period() {
    let stage = |seconds| {
        let silence = Silence { length: Duration::from_secs(seconds), responds_to_peers: true, has_lapsed: true };
        silence.stage(NodeTimeouts::default())
    };

    assert_eq!(stage(49), Some(Stage::Disconnected));
    assert_eq!(stage(50), Some(Stage::Unreachable));
}

#[test]
fn a_joining_node_has_a_minute_to_connect() {
    let mut cluster = Cluster::joining();

    assert_eq!(cluster.silent_for(59_000), None);
    assert_eq!(cluster.silent_for(2000), Some(Stage::Unreachable));
}

#[test]
fn the_wait_for_a_first_heartbeat_starts_with_the_first_status() {
    let mut cluster = Cluster::joining();
    cluster.silent_for(20_000);
    cluster.is_joining = false;

    assert_eq!(cluster.silent_for(9000), None);
    assert_eq!(cluster.silent_for(2000), Some(Stage::Suspected));
}

#[test]
fn the_lease_of_a_node_that_is_being_fenced_lapses_despite_its_heartbeats() {
    let mut cluster = Cluster { is_being_fenced: true, ..Cluster::new() };
    for _ in 0..=LAPSED_MS / 100 + 1 {
        cluster.step(100, true);
        assert_eq!((cluster.liveness.stage("n"), cluster.liveness.has_lapsed("n")), (Some(Stage::Disconnected), false));
    }
    cluster.step(100, true);
    assert!(cluster.liveness.has_lapsed("n"));

    cluster.is_being_fenced = false;
    cluster.healthy_for(100);
    cluster.is_being_fenced = true;
    cluster.step(100, true);
    assert!(!cluster.liveness.has_lapsed("n"), "it may have got a lease in between");
}

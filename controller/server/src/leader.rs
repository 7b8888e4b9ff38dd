//! Leader-only tasks besides the controllers: scheduling, failure detection, certificate signing and CSI calls.

use super::failure_detector::{DETECT_INTERVAL, NodeMonitor, NodeTimeouts};
use super::{ServerState, acme, csr_signer, scheduling, timeline};
use jiff::Timestamp;
use skiff_api::suspicion;
use skiff_apiserver::ApiServer;
use skiff_csi_controller::Dial;
use skiff_daemon::clock::when_trusted;
use skiff_daemon::supervise;
use skiff_fleet::{Heartbeats, Renewals};
use skiff_manager::{Candidate, LeaderContext, LivenessSender, leadership};
use skiff_reconcile::{Liveness, Settings, Stage};
use skiff_view::{Change, Changes, Key, Resource};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The number of failure detector intervals between two rounds of indirect probes.
const TICKS_PER_PROBE: u64 = 2;

/// Runs for the life of the process and starts the tasks whenever this server is the leader.
pub async fn run(
    candidate: Candidate,
    (beats, renewals): (Arc<Heartbeats>, Arc<Renewals>),
    dial: Dial,
    shared: Arc<ServerState>,
) {
    let timeouts = NodeTimeouts {
        suspicion: shared.options.node_suspicion_timeout,
        grace_period: shared.options.node_monitor_grace_period,
    };

    leadership::run(candidate, |tasks, leading, judged| {
        renewals.lead(leading.term, leading.from_revision);
        let (heartbeats, of) = ((beats.clone(), renewals.clone()), leading.clone());
        let judging = move || detect_failures(heartbeats.clone(), timeouts, of.clone(), judged.clone());
        tasks.spawn(supervise::forever("judge", judging));
        let (state, heartbeats, of) = (shared.clone(), beats.clone(), leading.clone());
        tasks.spawn(supervise::forever("timeline", move || {
            timeline::run(of.clone(), state.clone(), heartbeats.clone())
        }));
        let (shared, of) = (shared.clone(), leading.clone());
        let certifying = move || when_trusted(csr_signer::run(of.clone(), shared.clone()));
        tasks.spawn(supervise::forever("certify", certifying));
        let (heartbeats, of) = (beats.clone(), leading.clone());
        tasks.spawn(supervise::forever("acme", move || when_trusted(acme::run(of.clone(), heartbeats.clone()))));
        let (dial, of) = (dial.clone(), leading.clone());
        tasks.spawn(supervise::forever("drivers", move || skiff_csi_controller::run(of.clone(), dial.clone())));
        schedule(tasks, leading);
    })
    .await;
}

/// Runs the controllers and scheduler without agents, treating every node as live, until dropped. For tests.
pub async fn run_without_agents(api: ApiServer, settings: Settings) {
    let (view, changes) = skiff_manager::follow(api.objects().clone());
    let mut store = api.store().leadership();
    let Ok(term) = store.wait_for(|l| l.is_leader()).await.map(|l| l.term) else { return };
    api.ready().await;
    let (_judged, liveness) = watch::channel(Arc::new(Liveness::default()));
    let from_revision = api.store().revision();
    let leading = LeaderContext {
        api,
        term,
        from_revision,
        view,
        changes,
        liveness,
        settings: Arc::new(settings),
        reached: Arc::new(|_| true),
        events: Arc::default(),
    };
    let mut tasks = JoinSet::new();
    schedule(&mut tasks, &leading);
    leadership::spawn_controllers(&mut tasks, &leading);
    tasks.join_all().await;
}

fn schedule(tasks: &mut JoinSet<()>, leading: &LeaderContext) {
    let leading = leading.clone();
    tasks.spawn(supervise::forever("scheduler", move || scheduling::run(leading.clone())));
}

/// Runs the failure detector and publishes liveness changes to the controllers.
async fn detect_failures(
    (beats, renewals): (Arc<Heartbeats>, Arc<Renewals>),
    timeouts: NodeTimeouts,
    leading: LeaderContext,
    judged: LivenessSender,
) {
    let mut monitor = NodeMonitor::begin(&beats, timeouts, Instant::now());
    let mut period = tokio::time::interval(DETECT_INTERVAL);
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for tick in 0_u64.. {
        period.tick().await;
        let (view, old) = (leading.view.read(), judged.borrow().clone());
        // The node controller reports an invalid timeout.
        let nodes =
            view.nodes.iter().map(|(key, node)| (key.name.as_str(), suspicion::timeout_of(node).and_then(Result::ok)));
        let new = monitor.next(&beats, &nodes.collect(), &old, (Instant::now(), Timestamp::now()));

        if tick.is_multiple_of(TICKS_PER_PROBE) {
            request_probes(&beats, &new);
        }
        if new == *old {
            continue;
        }
        let changed: Vec<Change> = new
            .0
            .iter()
            .filter(|(name, state)| old.0.get(*name) != Some(*state))
            .map(|(name, _)| Change::synthetic(Resource::new("", "v1", "nodes"), Key::new("", name)))
            .collect();
        log_changes(&old, &new);
        let changes = Changes::These(changed.into());
        let new = Arc::new(new);
        judged.send_replace(new.clone());
        new.0.keys().for_each(|name| renewals.set_liveness(name, new.stage(name).is_some()));
        let _ = leading.changes.send(changes);
    }
}

/// Starts probing a node at its first missed heartbeat, so that the results arrive before its timeout.
fn request_probes(beats: &Heartbeats, liveness: &Liveness) {
    let now = Instant::now();
    let overdue_after = beats.interval() * 3 / 2;
    let is_overdue = |node: &str| beats.silence(node, now).is_none_or(|silence| silence > overdue_after);

    let targets = liveness.0.keys().filter(|node| is_overdue(node) && liveness.lost_since(node).is_none());
    beats.probes.request(targets.cloned().collect(), |node| !is_overdue(node));
}

/// Logs each stage of a node's silence, and its return.
fn log_changes(old: &Liveness, new: &Liveness) {
    for node in new.0.keys().filter(|node| old.stage(node) != new.stage(node)) {
        match new.stage(node) {
            Some(Stage::Disconnected) => {
                tracing::warn!(node, "node sends no heartbeats but may still serve; keeping its endpoints")
            }
            Some(_) if old.lost_since(node).is_none() => {
                tracing::warn!(node, "node stopped sending heartbeats; withdrawing its endpoints")
            }
            Some(_) => tracing::warn!(node, "the node's grace period is over; marking it and its pods as not Ready"),
            None if new.is_live(node) => tracing::info!(node, "node is sending heartbeats again"),
            None => {}
        }
    }

    let is_holding =
        |liveness: &Liveness| liveness.is_partitioned() && liveness.0.keys().any(|name| liveness.stage(name).is_some());
    if is_holding(new) && !is_holding(old) {
        tracing::warn!("more than half of the nodes are unreachable; pod replacement is paused until that changes");
    }
}

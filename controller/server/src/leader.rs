//! Leader-only tasks besides the controllers: scheduling, failure detection, certificate signing and CSI calls.

use super::failure_detector::{DETECT_INTERVAL, NodeMonitor};
use super::{ServerState, acme, csr_signer, scheduling, timeline};
use jiff::Timestamp;
use skiff_apiserver::ApiServer;
use skiff_csi_controller::Dial;
use skiff_daemon::supervise;
use skiff_fleet::{Heartbeats, Renewals};
use skiff_manager::{Candidate, LeaderContext, LivenessSender, leadership};
use skiff_reconcile::{Liveness, Settings};
use skiff_view::{Change, Changes, Key, Resource};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Runs for the life of the process and starts the tasks whenever this server is the leader.
pub async fn run(
    candidate: Candidate,
    (beats, renewals): (Arc<Heartbeats>, Arc<Renewals>),
    dial: Dial,
    shared: Arc<ServerState>,
) {
    leadership::run(candidate, |tasks, leading, judged| {
        renewals.lead(leading.term, leading.from_revision);
        let (heartbeats, of) = ((beats.clone(), renewals.clone()), leading.clone());
        let judging = move || detect_failures(heartbeats.clone(), of.clone(), judged.clone());
        tasks.spawn(supervise::forever("judge", judging));
        let (state, heartbeats, of) = (shared.clone(), beats.clone(), leading.clone());
        tasks.spawn(supervise::forever("timeline", move || {
            timeline::run(of.clone(), state.clone(), heartbeats.clone())
        }));
        let (shared, of) = (shared.clone(), leading.clone());
        let certifying = move || csr_signer::run(of.clone(), shared.clone());
        tasks.spawn(supervise::forever("certify", certifying));
        let (heartbeats, of) = (beats.clone(), leading.clone());
        tasks.spawn(supervise::forever("acme", move || acme::run(of.clone(), heartbeats.clone())));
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
    leading: LeaderContext,
    judged: LivenessSender,
) {
    let mut detect_failures = NodeMonitor::begin(&beats, Instant::now());
    let mut period = tokio::time::interval(DETECT_INTERVAL);
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let (view, old) = (leading.view.read(), judged.borrow().clone());
        let nodes = view.nodes.iter().map(|(key, _)| key.name.as_str());
        let new = detect_failures.next(&beats, nodes, &old, (Instant::now(), Timestamp::now()));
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
        new.0.keys().for_each(|name| renewals.set_liveness(name, new.lost_since(name).is_some()));
        let _ = leading.changes.send(changes);
    }
}

/// Logs the loss and the return of nodes, once each.
fn log_changes(old: &Liveness, new: &Liveness) {
    for name in new.0.keys() {
        match (old.lost_since(name), new.lost_since(name)) {
            (None, Some(_)) => {
                tracing::warn!(node = name, "node stopped sending heartbeats; withdrawing its endpoints")
            }
            (Some(_), None) => tracing::info!(node = name, "node is sending heartbeats again"),
            _ => {}
        }
    }
    let is_holding = |liveness: &Liveness| {
        liveness.is_partitioned() && liveness.0.keys().any(|name| liveness.lost_since(name).is_some())
    };
    if is_holding(new) && !is_holding(old) {
        tracing::warn!("more than half of the nodes are unreachable; pod replacement is paused until that changes");
    }
}

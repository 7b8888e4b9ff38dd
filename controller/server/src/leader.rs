//! What the leader of this process's store does beside its controllers: it schedules pods, judges heartbeats, issues certificates and calls volume drivers.

use super::judge::{JUDGE_EVERY, Judge};
use super::{Shared, acme, certify, scheduling};
use jiff::Timestamp;
use skiff_apiserver::ApiServer;
use skiff_csi_controller::Dial;
use skiff_daemon::supervise;
use skiff_fleet::{Beats, Renewals};
use skiff_manager::{Candidate, Judged, Leading, leadership};
use skiff_reconcile::{Liveness, Settings};
use skiff_view::{Change, Changes, Key, Resource};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Runs as long as the process; acts while this server leads.
pub async fn run(
    candidate: Candidate,
    (beats, renewals): (Arc<Beats>, Arc<Renewals>),
    dial: Dial,
    shared: Arc<Shared>,
) {
    leadership::run(candidate, |tasks, leading, judged| {
        renewals.lead(leading.term, leading.from_revision);
        let (heard, of) = ((beats.clone(), renewals.clone()), leading.clone());
        let judging = move || judge(heard.clone(), of.clone(), judged.clone());
        tasks.spawn(supervise::forever("judge", judging));
        let (shared, of) = (shared.clone(), leading.clone());
        let certifying = move || certify::run(of.clone(), shared.clone());
        tasks.spawn(supervise::forever("certify", certifying));
        let (heard, of) = (beats.clone(), leading.clone());
        tasks.spawn(supervise::forever("acme", move || acme::run(of.clone(), heard.clone())));
        let (dial, of) = (dial.clone(), leading.clone());
        tasks.spawn(supervise::forever("drivers", move || skiff_csi_controller::run(of.clone(), dial.clone())));
        schedule(tasks, leading);
    })
    .await;
}

/// Controllers and scheduler over an API server that has no agents: every node counts as live. For tests of what they decide.
/// Runs until it is dropped.
pub async fn run_without_agents(api: ApiServer, settings: Settings) {
    let (view, changes) = skiff_manager::follow(api.objects().clone());
    let mut store = api.store().leadership();
    let Ok(term) = store.wait_for(|l| l.is_leader()).await.map(|l| l.term) else { return };
    api.ready().await;
    let (_judged, liveness) = watch::channel(Arc::new(Liveness::default()));
    let from_revision = api.store().revision();
    let leading = Leading {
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
    leadership::control(&mut tasks, &leading);
    tasks.join_all().await;
}

fn schedule(tasks: &mut JoinSet<()>, leading: &Leading) {
    let leading = leading.clone();
    tasks.spawn(supervise::forever("scheduler", move || scheduling::run(leading.clone())));
}

/// Turns heartbeats into who is live and who is lost, and tells those that decide by it.
async fn judge((beats, renewals): (Arc<Beats>, Arc<Renewals>), leading: Leading, judged: Judged) {
    let mut judge = Judge::begin(&beats, Instant::now());
    let mut period = tokio::time::interval(JUDGE_EVERY);
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let (view, old) = (leading.view.read(), judged.borrow().clone());
        let nodes = view.nodes.iter().map(|(key, _)| key.name.as_str());
        let new = judge.next(&beats, nodes, &old, (Instant::now(), Timestamp::now()));
        if new == *old {
            continue;
        }
        let changed: Vec<Change> = new
            .0
            .iter()
            .filter(|(name, state)| old.0.get(*name) != Some(*state))
            .map(|(name, _)| Change::beside_the_store(Resource::new("", "v1", "nodes"), Key::new("", name)))
            .collect();
        log_changes(&old, &new);
        let changes = Changes::These(changed.into());
        let new = Arc::new(new);
        judged.send_replace(new.clone());
        new.0.keys().for_each(|name| renewals.judged(name, new.lost_since(name).is_some()));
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
        tracing::warn!("more than half of the nodes are silent; no pod is replaced until that ends");
    }
}

//! The leader's task that feeds view changes to the recorder and stores its writes.

use super::stored::{self, now_ms};
use crate::ServerState;
use skiff_fleet::Heartbeats;
use skiff_manager::LeaderContext;
use skiff_timeline::{Incident, Observation, Recorder, Write};
use skiff_view::Changes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::broadcast::error::RecvError;

const TICK: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The incidents in one transaction.
const BATCH_MAX: usize = 8;

/// The latest version of each incident that is not stored yet. A slow disk must not delay the observation of changes.
#[derive(Default)]
struct Outbox {
    pending: Mutex<BTreeMap<String, Option<Incident>>>,
    filled: Notify,
}

/// Records the history until the term ends.
pub async fn run(leading: LeaderContext, shared: Arc<ServerState>, beats: Arc<Heartbeats>) {
    let outbox = Outbox::default();
    tokio::select! {
        () = record(&leading, &shared, &beats, &outbox) => {}
        () = store(&shared, leading.term, &outbox) => {}
    }
}

fn observing<T>(leading: &LeaderContext, beats: &Heartbeats, work: impl FnOnce(&Observation<'_>) -> T) -> T {
    let (view, liveness) = (leading.view.read(), leading.liveness.borrow().clone());
    let silence_ms = |node: &str| beats.silence(node, Instant::now()).map(|silence| silence.as_millis() as i64);
    work(&Observation { now_ms: now_ms(), view: &view, liveness: &liveness, silence_ms: &silence_ms })
}

async fn record(leading: &LeaderContext, shared: &ServerState, beats: &Heartbeats, outbox: &Outbox) {
    let mut revision = leading.view.revision.clone();
    if revision.wait_for(|revision| *revision >= leading.from_revision).await.is_err() {
        return;
    }
    let (mut changes, ready_ms) = (leading.changes.subscribe(), now_ms());
    let Ok((_, history)) = stored::read(shared, 0).await else { return };
    let mut recorder = observing(leading, beats, |at| Recorder::new(history.into_iter().map(|(_, one)| one), at));
    if let Some(election) = shared.elections.take(leading.term) {
        recorder.elected(&shared.options.name, election, ready_ms);
    }
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            received = changes.recv() => match received {
                Ok(Changes::These(batch)) => {
                    observing(leading, beats, |at| batch.iter().for_each(|change| recorder.observe(change, at)));
                }
                Ok(Changes::Everything) | Err(RecvError::Lagged(_)) => {
                    changes = changes.resubscribe();
                    observing(leading, beats, |at| recorder.resync(at));
                }
                Err(RecvError::Closed) => return,
            },
            _ = ticks.tick(), if recorder.is_active() => {
                let tick = |at: &Observation<'_>| stored::with_traffic(shared, |traffic| recorder.tick(at, traffic));
                let writes = observing(leading, beats, tick);
                if !writes.is_empty() {
                    outbox.pending.lock().unwrap_or_else(PoisonError::into_inner).extend(writes);
                    outbox.filled.notify_one();
                }
            }
        }
    }
}

async fn store(shared: &ServerState, term: u64, outbox: &Outbox) {
    let pending = || outbox.pending.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let batch: Vec<Write> = std::iter::from_fn(|| pending().pop_first()).take(BATCH_MAX).collect();
        if batch.is_empty() {
            outbox.filled.notified().await;
        } else if let Err(error) = stored::write(shared, term, &batch).await {
            tracing::debug!("storing the timeline failed, retrying: {error}");
            for (id, incident) in batch {
                pending().entry(id).or_insert(incident);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

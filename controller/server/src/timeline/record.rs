//! The leader's task that feeds view changes to the recorder and stores its writes.

use super::stored::{self, now_ms};
use crate::ServerState;
use crate::state::Leader;
use crate::state::features::Timeline;
use anyhow::Context as _;
use parking_lot::Mutex;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_fleet::Heartbeats;
use skiff_manager::LeaderContext;
use skiff_routes::timeline::Incident;
use skiff_timeline::{Observation, Recorder, Write};
use skiff_view::Changes;
use std::collections::BTreeMap;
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
pub async fn run(Leader { server, leading, .. }: Leader<Timeline>) -> TaskResult {
    let outbox = Outbox::default();
    tokio::select! {
        result = record(&leading, &server, &outbox) => result,
        result = store(&server, leading.term, &outbox) => result,
    }
}

fn with_observation<T>(
    leading: &LeaderContext,
    heartbeats: &Heartbeats,
    work: impl FnOnce(&Observation<'_>) -> T,
) -> T {
    let view = leading.view.read();
    let liveness = leading.liveness.borrow().clone();
    let silence_ms = |node: &str| heartbeats.silence(node, Instant::now()).map(|silence| silence.as_millis() as i64);
    work(&Observation { now_ms: now_ms(), view: &view, liveness: &liveness, silence_ms: &silence_ms })
}

async fn record(leading: &LeaderContext, server: &Timeline, outbox: &Outbox) -> TaskResult {
    let heartbeats = &server.heartbeats;
    leading.wait_for_view().await?;

    let mut changes = leading.changes.subscribe();
    let ready_ms = now_ms();
    let (_, history) = stored::read(server, 0).await.context("reading the timeline")?;
    let mut recorder = with_observation(leading, heartbeats, |observation| {
        Recorder::new(history.into_iter().map(|(_, incident)| incident), observation)
    });
    if let Some(election) = server.elections.take(leading.term) {
        recorder.elected(&server.options.name, election, ready_ms);
    }

    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            received = changes.recv() => match received {
                Ok(Changes::These(batch)) => {
                    with_observation(leading, heartbeats, |observation| {
                        batch.iter().for_each(|change| recorder.observe(change, observation));
                    });
                }
                Ok(Changes::Everything) | Err(RecvError::Lagged(_)) => {
                    changes = changes.resubscribe();
                    with_observation(leading, heartbeats, |observation| recorder.resync(observation));
                }
                Err(RecvError::Closed) => return Ok(()),
            },
            _ = ticks.tick(), if recorder.is_active() => {
                let tick = |observation: &Observation<'_>| {
                    stored::with_traffic(server, |traffic| recorder.tick(observation, traffic))
                };
                let writes = with_observation(leading, heartbeats, tick);
                if !writes.is_empty() {
                    outbox.pending.lock().extend(writes);
                    outbox.filled.notify_one();
                }
            }
        }
    }
}

async fn store(server: &ServerState, term: u64, outbox: &Outbox) -> TaskResult {
    let pending = || outbox.pending.lock();
    loop {
        let batch: Vec<Write> = std::iter::from_fn(|| pending().pop_first()).take(BATCH_MAX).collect();
        if batch.is_empty() {
            outbox.filled.notified().await;
        } else if tasks::report(stored::write(server, term, &batch).await.context("storing the timeline")).is_none() {
            for (id, incident) in batch {
                pending().entry(id).or_insert(incident);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

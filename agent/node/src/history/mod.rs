//! Records this node's part of the history, and serves it to the servers. See `docs/tasks/history.md`.
//!
//! Only the last few minutes are in memory. Their usage comes from the samples that the agent takes anyway. A minute's
//! requests stay in the data plane process until it ends, so a restart of the agent loses none.

mod frame;
mod store;
#[cfg(test)]
mod tests;
mod usage;

pub use usage::{Sample, workload_name};

use crate::context::Agent;
use crate::serve::Serve as _;
use axum::extract::State;
use axum::{Json, Router};
use frame::Frame;
use http::StatusCode;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::process::Role;
use skiff_health::process_monitor::Usage;
use skiff_ingress::Reading;
use skiff_routes::agent::kubelet::HISTORY;
use skiff_routes::history::{Coverage, MINUTE, NodeQuery, NodeReport};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use store::{ReadError, Writer};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use usage::Tracker;

/// The requests of a longer absence of the agent belong to no particular minute, and become a gap.
const TRAFFIC_MS_MAX: u64 = 150_000;
/// A hung disk must not keep the agent from stopping.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub struct History {
    agent: &'static Agent,
    dir: PathBuf,
    tracker: parking_lot::Mutex<Tracker>,
    current: parking_lot::Mutex<Frame>,
    /// Locked while a minute moves to its file, so that a query sees it exactly once.
    writer: Arc<Mutex<Writer>>,
    /// Allows one query at a time, which bounds their memory and CPU time.
    reader: Arc<Mutex<()>>,
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A timer may expire just before the minute that it was set for.
fn current_minute() -> u64 {
    (now().as_secs() + 1) / MINUTE * MINUTE
}

impl History {
    pub fn new(agent: &'static Agent) -> Arc<History> {
        let dir = agent.link.dir().join("history");
        Arc::new(History {
            agent,
            tracker: parking_lot::Mutex::default(),
            current: parking_lot::Mutex::new(Frame::at(current_minute())),
            writer: Arc::new(Mutex::new(Writer::new(dir.clone()))),
            reader: Arc::default(),
            dir,
        })
    }

    pub fn observe(&self, at_ms: u64, machine: Sample, pods: Vec<Sample>) {
        self.tracker.lock().observe(at_ms, machine, pods, &mut self.current.lock());
    }

    /// Adds what Skiff's own processes have used during `interval`.
    pub fn observe_processes(&self, interval: Duration, used: BTreeMap<Role, Usage>) {
        let series = usage::of_processes(&self.agent.options.node, now(), interval, used);
        self.current.lock().merge(Coverage::default(), series);
    }

    /// Stores each minute when it ends.
    pub async fn record(self: Arc<Self>) -> TaskResult {
        loop {
            tokio::time::sleep(Duration::from_secs(current_minute() + MINUTE).saturating_sub(now())).await;

            let mut writer = self.writer.clone().lock_owned().await;
            let minute = std::mem::replace(&mut *self.current.lock(), Frame::at(current_minute()));
            let minute = self.with_traffic(minute, Reading::Take).await;

            let written = spawn_blocking(move || writer.append(minute)).await?;
            // A failed write leaves a gap and is not repeated, so no success would end the failure for a minute.
            if let Err(error) = written {
                tasks::report_item_error(&format_args!("writing to {}: {error}", self.dir.display()));
            }
        }
    }

    /// Writes the finished minutes that are still in memory, before the agent stops.
    pub async fn flush(&self) {
        let flush = async {
            let mut writer = self.writer.clone().lock_owned().await;
            anyhow::Ok(spawn_blocking(move || writer.flush()).await??)
        };

        if let Err(error) = tokio::time::timeout(FLUSH_TIMEOUT, flush).await.map_err(anyhow::Error::from).flatten() {
            tracing::warn!("cannot write the last minutes of the history to {}: {error:#}", self.dir.display());
        }
    }

    async fn with_traffic(&self, mut frame: Frame, reading: Reading) -> Frame {
        frame.coverage.nodes = self.agent.routed_peers.borrow().as_ref().map_or(0, |peers| peers.len() as u64) + 1;
        if let Some(counts) = self.agent.dataplane.sites(reading).await
            && counts.elapsed_ms <= TRAFFIC_MS_MAX
        {
            frame.merge(Coverage { traffic_ms: counts.elapsed_ms, ..Coverage::default() }, counts.sites);
        }
        frame
    }

    /// The route for servers, which authorize each query.
    pub fn route(self: Arc<Self>) -> Router {
        Router::new().json(&HISTORY, respond).with_state(self)
    }
}

async fn respond(
    State(history): State<Arc<History>>,
    Json(query): Json<NodeQuery>,
) -> Result<Json<NodeReport>, (StatusCode, String)> {
    let turn = history.reader.clone().lock_owned().await;
    let (unwritten, current) = {
        let writer = history.writer.lock().await;
        let minute = history.current.lock().clone();
        (writer.unwritten().to_vec(), history.with_traffic(minute, Reading::Peek).await)
    };

    let reading = spawn_blocking(move || {
        let _turn = turn;
        store::read(&history.dir, &query, &unwritten, current)
    });
    match reading.await {
        Ok(Ok(report)) => Ok(Json(report)),
        Ok(Err(ReadError::Query(error))) => Err((StatusCode::BAD_REQUEST, error.to_string())),
        Ok(Err(ReadError::Disk(error))) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

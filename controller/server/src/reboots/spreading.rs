//! Spreads replicas over the machines again at the end of a run, one move at a time. The last machine is empty then.

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use skiff_api::kinds;
use skiff_apiserver::{Client, PatchType};
use skiff_reconcile::moves::{Departure, departure, rebalance_patch};
use skiff_types::pod_moves::Stage;
use skiff_view::{Key, Pod, View};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub struct Spreading {
    /// The UIDs of the pods that existed at the start and have not been tried. So no pod moves twice, and this ends.
    candidates: BTreeSet<String>,
    moving: Option<Moving>,
    /// The last move that failed.
    pub failure: Option<String>,
}

struct Moving {
    pod: Key,
    uid: String,
    /// A view from this revision on shows the request.
    revision: u64,
    begun: Instant,
}

impl Spreading {
    pub fn new(view: &View) -> Spreading {
        let candidates = view.pods.values().map(|pod| pod.identity.uid.clone()).collect();
        Spreading { candidates, moving: None, failure: None }
    }

    /// Returns what it waits for, or `None` at the end.
    pub async fn advance(&mut self, view: Arc<View>, client: &Client, timeout: Duration) -> Result<Option<String>> {
        if let Some(moving) = &self.moving {
            let pod = view.pods.get(&moving.pod).filter(|pod| pod.identity.uid == moving.uid && !pod.is_deleting());
            if let Some(pod) = pod {
                let state = pod.moving.as_deref();
                let is_open = state.is_some_and(|state| !state.stage.is_stuck() && state.stage != Stage::Released);
                if (is_open || view.revision < moving.revision) && moving.begun.elapsed() < timeout {
                    return Ok(Some(format!("the pod {} moves", moving.pod)));
                }

                let reason = state.map(|state| state.message.as_str()).filter(|message| !message.is_empty());
                self.failure =
                    Some(format!("the pod {} did not move: {}", moving.pod, reason.unwrap_or("no spare serves")));
            }
            self.moving = None;
        }

        let Some(pod) = self.next_pod(view).await? else { return Ok(None) };
        let key = Key::clone(&pod.identity.key);
        let uid = pod.identity.uid.clone();
        self.candidates.remove(&uid);

        let pods = kinds::by_resource("", "v1", "pods").context("pods are not served")?;
        let patch = rebalance_patch(&pod, Timestamp::now());
        match client.patch(&pods, &key.namespace, &key.name, "", PatchType::Merge, &patch).await {
            Ok(_) => {
                self.moving = Some(Moving { pod: key.clone(), uid, revision: client.revision(), begun: Instant::now() })
            }
            Err(status) if matches!(status.code, 404 | 409) => {}
            Err(status) => self.failure = Some(format!("the pod {key} did not move: {}", status.message)),
        }
        Ok(Some(format!("the pod {key} moves")))
    }

    /// It simulates the scheduler, which takes long in a large cluster.
    async fn next_pod(&self, view: Arc<View>) -> Result<Option<Arc<Pod>>> {
        let candidates = self.candidates.clone();
        let search = move || {
            let is_movable = |pod: &Pod| {
                pod.is_ready() && candidates.contains(&pod.identity.uid) && departure(&view, pod) == Departure::Spare
            };
            let planned = skiff_scheduler::spread(&view, 1, is_movable).pop()?;
            view.pods.get(&planned.pod).cloned()
        };
        Ok(tokio::task::spawn_blocking(search).await?)
    }
}

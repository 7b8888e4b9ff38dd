//! Temporary pods from which `skiff doctor` tests the network.
//!
//! The doctor creates one on every node (`PUT checkup/pods/ID`), has each test DNS, a Service and the others (`POST`),
//! and deletes them (`DELETE`).

use axum::extract::{Path, State};
use axum::routing::put;
use axum::{Json, Router};
use skiff_network::Network;
use skiff_network::pod_probe::{Check, ProbePod};
use skiff_routes::checkup::{CheckResults, CreateResponse, Plan, TARGETS_MAX};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A probe pod is deleted after this time even if the doctor was interrupted.
const LIFETIME: Duration = Duration::from_secs(180);
/// Each probe pod uses one of the node's pod addresses.
const PODS_MAX: usize = 4;

#[derive(Clone)]
struct ProbePods {
    network: Network,
    by_id: Arc<Mutex<BTreeMap<u32, Arc<ProbePod>>>>,
}

pub(super) fn routes(network: Network) -> Router {
    let pods = ProbePods { network, by_id: Arc::default() };
    Router::new().route("/checkup/pods/{id}", put(create).post(run).delete(delete)).with_state(pods)
}

async fn create(State(pods): State<ProbePods>, Path(id): Path<u32>) -> Json<CreateResponse> {
    let (created, response) = tokio::sync::oneshot::channel();
    // A separate task ensures cleanup even if the request is cancelled.
    tokio::spawn(async move {
        let _ = created.send(pods.add(id).await.map_err(|error| format!("{error:#}")));
        tokio::time::sleep(LIFETIME).await;
        pods.remove(id).await;
    });
    Json(response.await.unwrap_or_else(|_| Err("the agent is stopping".into())))
}

async fn run(State(pods): State<ProbePods>, Path(id): Path<u32>, Json(plan): Json<Plan>) -> Json<CheckResults> {
    let Some(pod) = pods.by_id.lock().await.get(&id).cloned() else {
        return Json(Err("the probe pod expired, or the agent restarted".into()));
    };
    let others = plan.pods.into_iter().take(TARGETS_MAX).map(Check::Pod);
    let checks = [Check::Dns(plan.name), Check::Service(plan.service)].into_iter().chain(others).collect();
    Json(pod.run(checks).await.map_err(|error| format!("{error:#}")))
}

async fn delete(State(pods): State<ProbePods>, Path(id): Path<u32>) -> Json<()> {
    pods.remove(id).await;
    Json(())
}

impl ProbePods {
    async fn add(&self, id: u32) -> anyhow::Result<Vec<IpAddr>> {
        let mut by_id = self.by_id.lock().await;
        anyhow::ensure!(
            by_id.len() < PODS_MAX && !by_id.contains_key(&id),
            "other runs of skiff doctor are in progress"
        );
        let pod = ProbePod::create(&self.network, &id.to_string()).await?;
        Ok(by_id.entry(id).or_insert(Arc::new(pod)).ips.clone())
    }

    async fn remove(&self, id: u32) {
        let pod = self.by_id.lock().await.remove(&id);
        if let Some(pod) = pod
            && let Err(error) = pod.remove().await
        {
            tracing::warn!("cannot remove the probe pod of skiff doctor: {error:#}");
        }
    }
}

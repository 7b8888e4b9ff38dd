//! Restarts containers within their pods, so that they keep their files, addresses and neighbours.

use super::containers::{self, Container};
use super::objects::Objects;
use super::state::POLL_INTERVAL;
use skiff_json::{Value, json};
use skiff_operations::polling::Poller;
use skiff_types::compose::RESTART_REQUESTS;
use skiff_types::meta;
use std::time::Duration;

/// How long a node may take beyond the grace period. One of an earlier release ignores the request.
const PATIENCE: Duration = Duration::from_secs(15);

/// Restarts some containers of a pod. Returns false if its node did not.
pub async fn restart(
    objects: &Objects,
    pod: &Value,
    is_wanted: impl Fn(&Container) -> bool,
    timeout: Option<u64>,
) -> anyhow::Result<bool> {
    let wanted: Vec<_> =
        containers::of_pod(pod).filter(|found| is_wanted(found) && !found.status()["containerID"].is_null()).collect();
    let has_ended = matches!(meta::str_at(pod, &["status", "phase"]), "Succeeded" | "Failed");
    if wanted.is_empty() || meta::is_being_deleted(pod) || has_ended {
        return Ok(true);
    }

    let grace = timeout.or(pod["spec"]["terminationGracePeriodSeconds"].as_u64()).unwrap_or(0);
    let requests: Vec<_> =
        wanted.iter().map(|found| format!("{}={}:{grace}", found.service, found.restarts() + 1)).collect();
    objects.merge(pod, &json!({"metadata": {"annotations": {RESTART_REQUESTS: requests.join(",")}}})).await?;

    let poller = Poller::new(POLL_INTERVAL, PATIENCE.saturating_add(Duration::from_secs(grace)));
    let is_done = || async {
        let live = objects.get(pod).await?;
        anyhow::Ok(live.is_none_or(|live| wanted.iter().all(|before| has_restarted(before, &live))))
    };
    poller.until(is_done).await
}

fn has_restarted(before: &Container, pod: &Value) -> bool {
    let now = Container { pod: pod.clone(), service: before.service.clone() };
    let reason = meta::str_at(now.status(), &["state", "waiting", "reason"]);
    now.restarts() > before.restarts() && !matches!(reason, "ContainerCreating" | "PodInitializing")
}

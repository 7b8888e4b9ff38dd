//! Graceful node shutdown: terminates regular pods first, then the critical pods that they may depend on, and last the
//! static pods, which serve the replicated volumes of both.
//!
//! Source: Kubernetes documentation, "Node Shutdowns".

use crate::context::Context;
use crate::life::plan::grace_seconds;
use crate::pressure::conditions::Shutdown;
use crate::spec::critical::Tier;
use crate::streams::directory::PodDirectory;
use std::time::{Duration, Instant};

/// The status reason of a pod terminated by shutdown.
pub const TERMINATED: &str = "Terminated";
/// The status reason of a pod rejected during shutdown.
pub const REJECTED: &str = "NodeShutdown";
/// Time allowed after the grace period, for the kill and teardown.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Terminates the pods up to a tier, and returns how many of them are still running. The agent admits no pods
/// afterwards.
pub async fn run(ctx: &Context, directory: &PodDirectory, tier: Tier, grace_max: Duration) -> usize {
    if tier == Tier::Regular {
        ctx.node_event(false, "Shutdown", "The node is shutting down; terminating its pods".into()).await;
    }

    let running = || {
        let pods = directory.all().into_iter().map(|(_, pod)| pod);
        pods.filter(|pod| !pod.is_torn_down && Tier::of(&pod.object) <= tier)
    };
    ctx.strain.send_modify(|state| state.shutdown = Some(Shutdown { tier, grace_seconds: grace_max.as_secs() }));

    // A pod that is stuck holds up its own tier for its own grace period, and no later one.
    let started_at = Instant::now();
    let is_in_time =
        |seconds| started_at.elapsed() < grace_max.min(Duration::from_secs(seconds)).saturating_add(KILL_TIMEOUT);
    while running().any(|pod| Tier::of(&pod.object) == tier && is_in_time(grace_seconds(&pod.object))) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    running().count()
}

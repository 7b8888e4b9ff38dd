//! Graceful node shutdown: terminates regular pods first, then the critical pods that they may depend on.
//!
//! Source: Kubernetes documentation, "Node Shutdowns".

use crate::context::Context;
use crate::pressure::conditions::Shutdown;
use crate::spec::critical::is_critical;
use crate::streams::directory::{PodDirectory, PodSnapshot};
use std::time::{Duration, Instant};

/// The status reason of a pod terminated by shutdown.
pub const TERMINATED: &str = "Terminated";
/// The status reason of a pod rejected during shutdown.
pub const REJECTED: &str = "NodeShutdown";
/// Time allowed after the grace period, for the kill and teardown.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns how many pods are still running. The agent admits no pods afterwards.
pub async fn run(ctx: &Context, directory: &PodDirectory, [ordinary, critical]: [Duration; 2]) -> usize {
    ctx.node_event(false, "Shutdown", "The node is shutting down; terminating its pods".into()).await;

    let count_running = |with_critical: bool| {
        let is_awaited = |pod: &PodSnapshot| !pod.is_torn_down && (with_critical || !is_critical(&pod.object));
        directory.all().iter().filter(|(_, pod)| is_awaited(pod)).count()
    };

    for (with_critical, grace) in [(false, ordinary), (true, critical)] {
        ctx.strain
            .send_modify(|state| state.shutdown = Some(Shutdown { with_critical, grace_seconds: grace.as_secs() }));
        let started_at = Instant::now();
        while count_running(with_critical) > 0 && started_at.elapsed() < grace.saturating_add(KILL_TIMEOUT) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    count_running(true)
}

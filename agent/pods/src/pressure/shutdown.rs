//! A machine that goes down ends its pods in order first: the ordinary ones, then the critical ones, which the others may need to the last.
//!
//! Source: Kubernetes documentation, "Node Shutdowns".

use std::time::{Duration, Instant};

use crate::context::Context;
use crate::pressure::conditions::Shutdown;
use crate::spec::critical::is_critical;
use crate::streams::visible::{Directory, VisiblePod};

/// Why a pod ended that ran.
pub const TERMINATED: &str = "Terminated";
/// Why one ended that came too late.
pub const REJECTED: &str = "NodeShutdown";
/// Beyond their grace, for the kill and for what is taken down after it.
const KILLED_WITHIN: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(20);

/// Gives how many pods have not ended. The node takes no pod afterwards, as long as this agent runs.
pub async fn run(ctx: &Context, directory: &Directory, [ordinary, critical]: [Duration; 2]) -> usize {
    ctx.node_event(false, "Shutdown", "The machine goes down: its pods are ended".into()).await;
    let left = |with_critical: bool| {
        let counts = |pod: &VisiblePod| !pod.is_torn_down && (with_critical || !is_critical(&pod.object));
        directory.all().iter().filter(|(_, pod)| counts(pod)).count()
    };
    for (with_critical, grace) in [(false, ordinary), (true, critical)] {
        ctx.strain
            .send_modify(|strain| strain.shutdown = Some(Shutdown { with_critical, grace_seconds: grace.as_secs() }));
        let begun = Instant::now();
        while left(with_critical) > 0 && begun.elapsed() < grace.saturating_add(KILLED_WITHIN) {
            tokio::time::sleep(LOOK).await;
        }
    }
    left(true)
}

//! Emits events for containers that hit their PID or log limit, which the kernel and the pod's shim process (helper)
//! enforce silently.

use crate::context::Context;
use crate::logging;
use crate::streams::directory::PodDirectory;
use k8s_openapi::api::core::v1::Pod;
use skiff_daemon::tasks::TaskResult;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tracing::Instrument as _;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A log whose retained files span less than this is flooding.
const LOG_SPAN_MIN: Duration = Duration::from_secs(60);

/// Polls until the agent stops.
pub async fn run(ctx: Arc<Context>, directory: PodDirectory) -> TaskResult {
    let mut denied_forks = BTreeMap::new();
    loop {
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
        let previous_forks = std::mem::take(&mut denied_forks);
        for (_, pod) in directory.all() {
            for (name, container) in &pod.containers {
                let (Some(sandbox), Some(id)) = (&pod.sandbox, &container.running) else { continue };
                let key = (pod.uid.clone(), id.clone());
                let forks = sandbox.denied_forks(id);
                if forks > previous_forks.get(&key).copied().unwrap_or(0) {
                    report_pid_limit(&ctx, &pod.object).instrument(logging::span(&pod.object)).await;
                }
                denied_forks.insert(key, forks);

                if container.log.as_ref().is_some_and(|log| is_flooding(log, ctx.config.bounds.log_files)) {
                    let message = format!("Container {name} logs so much that only its most recent output is retained");
                    ctx.event(&pod.object, Some(name), true, "LogFlood", message)
                        .instrument(logging::span(&pod.object))
                        .await;
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }
}

pub async fn report_pid_limit(ctx: &Context, pod: &Pod) {
    let pids_max = ctx.config.pod_pids_max;
    let message = format!(
        "The pod reached its limit of {pids_max} processes and threads; exited ones count until their parent reaps them"
    );
    ctx.event(pod, None, true, "ProcessLimit", message).await;
}

/// Whether even the oldest log file was created recently.
fn is_flooding(log: &Path, files: u32) -> bool {
    let oldest = std::fs::metadata(format!("{}.{}", log.display(), files.saturating_sub(1)));
    let created = oldest.and_then(|file| file.created().or_else(|_| file.modified()));
    created.is_ok_and(|created| created.elapsed().is_ok_and(|span| span < LOG_SPAN_MIN))
}

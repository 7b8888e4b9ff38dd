//! Emits events for what the kernel and the pod's shim process (helper) do silently: they enforce a container's PID and
//! log limits, and on cgroup v1 they kill one of its processes for lack of memory.

use crate::context::{Context, now_ms};
use crate::logging;
use crate::pressure::ranking::Candidate;
use crate::pressure::shortage_log::Stop;
use crate::spec::resources::has_memory_limit;
use crate::streams::directory::{PodDirectory, PodSnapshot};
use k8s_openapi::api::core::v1::Pod;
use skiff_daemon::tasks::TaskResult;
use skiff_health::shortage::Lack;
use skiff_runtime::Pod as Sandbox;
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
    let started_ms = now_ms();
    let mut denied_forks = BTreeMap::new();
    let mut oom_kills = BTreeMap::new();
    loop {
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
        let previous_forks = std::mem::take(&mut denied_forks);
        let previous_kills = std::mem::take(&mut oom_kills);
        for (_, pod) in directory.all() {
            for (name, container) in &pod.containers {
                let (Some(sandbox), Some(id)) = (&pod.sandbox, &container.running) else { continue };
                let key = (pod.uid.clone(), id.clone());
                let is_adopted = container.started_ms.is_some_and(|at_ms| at_ms < started_ms);
                let forks = sandbox.denied_forks(id);
                if forks > previous_forks.get(&key).copied().unwrap_or(if is_adopted { forks } else { 0 }) {
                    report_denied_fork(&ctx, &pod.object, sandbox).instrument(logging::span(&pod.object)).await;
                }
                denied_forks.insert(key.clone(), forks);

                // On v2 the whole container exits, which is reported then.
                if !ctx.deps.runtime.is_unified() {
                    let kills = sandbox.container_cgroup(id).oom_kills();
                    let known = previous_kills.get(&key).copied().unwrap_or(if is_adopted { kills } else { 0 });
                    if kills > known {
                        report_oom_kill(&ctx, &pod.object, name).instrument(logging::span(&pod.object)).await;
                    }
                    oom_kills.insert(key, kills);
                }

                if container.log.as_ref().is_some_and(|log| is_flooding(log, ctx.config.bounds.log_files)) {
                    let message = format!("Container {name} logs so much that only its most recent output is retained");
                    ctx.event(&pod.object, Some(name), true, "LogFlood", message)
                        .instrument(logging::span(&pod.object))
                        .await;
                }
            }
            tokio::task::coop::consume_budget().await;
        }

        if ctx.shortages.take_node_pid_limit() {
            ctx.shortages.note(Lack::Pids, &process_counts(&directory), &Stop::None, 0);
        }
    }
}

fn process_counts(directory: &PodDirectory) -> Vec<Candidate> {
    let count = |(key, pod): (_, PodSnapshot)| {
        Some(Candidate { key, used: pod.sandbox?.cgroup().stats().pids, ..Candidate::default() })
    };
    directory.all().into_iter().filter_map(count).collect()
}

async fn report_oom_kill(ctx: &Context, pod: &Pod, name: &str) {
    if !has_memory_limit(pod, name) {
        ctx.shortages.note_kernel_kill(pod);
    }

    let message = format!("A process of container {name} was killed because it ran out of memory");
    ctx.event(pod, Some(name), true, "OOMKilled", message).await;
}

pub async fn report_denied_fork(ctx: &Context, pod: &Pod, sandbox: &Sandbox) {
    let pids_max = ctx.config.pod_pids_max;

    // The kernel also counts a fork that a limit above the pod has denied.
    if sandbox.cgroup().peak_pids().is_some_and(|peak| peak < pids_max || pids_max == 0) {
        ctx.shortages.note_node_pid_limit();
        let message = "The pod could not start a process, because its node has run out of process IDs";
        return ctx.event(pod, None, true, "ProcessLimit", message.to_owned()).await;
    }
    ctx.shortages.note_pid_limit(pod, pids_max);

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

//! Containers that run against a limit and go on: the kernel and the helper hold them without a word, so somebody has to look, and say it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::context::Context;
use crate::streams::visible::Directory;

const LOOK: Duration = Duration::from_secs(5);
/// A log that reaches back no further than this is a flood.
const LOG_SPAN_MIN: Duration = Duration::from_secs(60);

/// Looks for as long as the agent runs.
pub async fn run(ctx: Arc<Context>, directory: Directory) {
    let mut refused = BTreeMap::new();
    loop {
        tokio::time::sleep(LOOK).await;
        let before = std::mem::take(&mut refused);
        for (_, pod) in directory.all() {
            for (name, container) in &pod.containers {
                let (Some(made), Some(id)) = (&pod.made, &container.running) else { continue };
                let (key, forks) = ((pod.uid.clone(), id.clone()), made.refused_forks(id));
                if forks > before.get(&key).copied().unwrap_or(0) {
                    tell_of_forks(&ctx, &pod.object).await;
                }
                refused.insert(key, forks);
                if container.log.as_ref().is_some_and(|log| floods(log, ctx.config.bounds.log_files)) {
                    let why = format!("Container {name} logs so much that only its last moments are kept");
                    ctx.event(&pod.object, Some(name), true, "LogFlood", why).await;
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }
}

pub async fn tell_of_forks(ctx: &Context, pod: &Pod) {
    let most = ctx.config.pod_pids_max;
    let why = format!(
        "The pod was refused more than {most} processes and threads; those that ended count until their parent waits for them"
    );
    ctx.event(pod, None, true, "ProcessLimit", why).await;
}

/// Whether even the oldest file of a log was begun a moment ago.
fn floods(log: &Path, files: u32) -> bool {
    let oldest = std::fs::metadata(format!("{}.{}", log.display(), files.saturating_sub(1)));
    let begun = oldest.and_then(|file| file.created().or_else(|_| file.modified()));
    begun.is_ok_and(|begun| begun.elapsed().is_ok_and(|span| span < LOG_SPAN_MIN))
}

//! Stops one container: pre-stop hook, stop signal, grace period, then SIGKILL.

use crate::context::Context;
use crate::logging::spawn_step;
use crate::probes::target::ProbeTarget;
use crate::steps::start::{report_hook_failure, run_hook};
use k8s_openapi::api::core::v1::{Container, Pod};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum grace period after the hook, as in the kubelet.
pub const MIN_GRACE_AFTER_HOOK: Duration = Duration::from_secs(2);

/// The parameters for stopping a container.
pub struct ContainerStop {
    pub ctx: Arc<Context>,
    pub pod: Arc<Pod>,
    pub container: Container,
    pub target: ProbeTarget,
    /// The time until SIGKILL.
    pub grace: Duration,
    /// Run the pre-stop hook first.
    pub hook: bool,
    /// The stop signal.
    pub signal: i32,
}

impl ContainerStop {
    /// Stops the container. The exit appears in the runtime's state.
    pub async fn kill(self) {
        let started_at = Instant::now();
        let id = &self.target.container_id;
        if self.grace.is_zero() {
            let _ = self.target.pod.signal(id, libc::SIGKILL, true).await;
            return;
        }

        let hook = self.container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        if let Some(hook) = hook.filter(|_| self.hook)
            && let Err(message) = run_hook(hook, &self.container, &self.target, self.grace).await
        {
            report_hook_failure(&self.ctx, &self.pod, &self.container.name, "PreStopHook", hook, &message).await;
        }

        if self.hook && self.pod.metadata.deletion_timestamp.is_some() && self.target.netns.is_some() {
            super::unread::until_read(&self.target.pod, self.grace).await;
        }

        let remaining = self.grace.saturating_sub(started_at.elapsed()).max(MIN_GRACE_AFTER_HOOK.min(self.grace));
        tracing::debug!(container = self.container.name, signal = self.signal, "sending the stop signal");
        // An error means that it has already exited.
        let _ = self.target.pod.signal(id, self.signal, false).await;

        if tokio::time::timeout(remaining, self.target.pod.wait_exit(id)).await.is_err() {
            let ctx = self.ctx;
            let pod = self.pod;
            let name = self.container.name;
            let message = format!(
                "Container {name} did not exit within its grace period of {:?} and is being killed",
                self.grace
            );
            // Spawned separately, because this task is aborted with the container and the kill must not wait.
            spawn_step(async move { ctx.event(&pod, Some(&name), true, "ExceededGracePeriod", message).await });
            let _ = self.target.pod.signal(id, libc::SIGKILL, true).await;
        }
    }
}

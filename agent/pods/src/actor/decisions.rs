//! Logs the decisions of a pod's worker, each with its reason.

use super::PodActor;
use crate::context::now_ms;
use crate::life::observed::{ContainerObserved, Exit, Sandbox, Stage};
use crate::life::plan::Action;
use crate::logging::one_line;
use crate::outcome::PodOutcome;
use crate::probes::check::CheckFailure;
use crate::probes::probe::ProbeKind;

/// Why a container is stopped to be started again. It displays as the message of the event.
#[derive(Debug, thiserror::Error)]
pub(super) enum RestartReason {
    /// The cause may quote the hook's output, so it is not logged.
    #[error("FailedPostStartHook: {0}")]
    FailedHook(CheckFailure),
    #[error("{0}")]
    Other(String),
}

impl PodActor {
    pub(super) fn log_action(&self, action: &Action) {
        match action {
            Action::CreateSandbox => {
                let is_retry = matches!(self.observed.sandbox, Sandbox::Failed { .. });
                tracing::debug!(is_retry, "creating the sandbox: the pod has none");
            }
            Action::TearDown => {
                let reason = self.termination_reason().unwrap_or_else(|| "it is no longer usable".into());
                tracing::debug!("removing the sandbox: {reason}");
            }
            Action::PrepareVolumes => tracing::debug!("preparing the volumes' files: the sandbox is ready"),
            Action::Start { name } => match self.observed.containers.get(name).and_then(ContainerObserved::exit) {
                Some(exit) => {
                    tracing::debug!(container = name, "restarting the container: it exited with {}", exit.code)
                }
                None => tracing::debug!(container = name, "starting the container: the steps before it are complete"),
            },
            Action::StartOver => tracing::debug!("starting all containers again: a restart rule requires it"),
            Action::End(outcome) => self.log_end(outcome),
            // These are logged when they take effect.
            Action::Kill { .. } | Action::Replace { .. } | Action::NotePullBackOff { .. } | Action::Clean => {}
        }
    }

    fn log_end(&self, outcome: &PodOutcome) {
        // The line that stops a running container has the same reason.
        let is_running = self.observed.containers.values().any(|seen| matches!(seen.stage, Stage::Running { .. }));
        if is_running || outcome.reason.is_empty() {
            tracing::debug!("terminating the pod: {}", describe(outcome));
        } else if self.observed.sandbox == Sandbox::None {
            tracing::info!("rejected the pod: {}", describe(outcome));
        } else {
            tracing::info!("terminating the pod: {}", describe(outcome));
        }
    }

    pub(super) fn log_stop(&self, container: &str, grace_seconds: u64, restart_reason: Option<&RestartReason>) {
        let reason = match restart_reason {
            Some(RestartReason::FailedHook(_)) => "its post-start hook failed".into(),
            Some(RestartReason::Other(message)) => message.clone(),
            None => self.termination_reason().unwrap_or_else(|| "a restart rule restarts all containers".into()),
        };
        tracing::info!(container, grace_seconds, "stopping the container: {reason}");
    }

    /// Call it before the exit is recorded.
    pub(super) fn log_exit(&self, container: &str, exit: &Exit, will_restart: bool) {
        let Some(seen) = self.observed.containers.get(container) else { return };
        let message = format!("the container exited with code {}", exit.code);
        if exit.code != 0 && matches!(seen.stage, Stage::Running { killing: false, .. }) {
            self.ctx.log_failure(self.pod(), Some(container), &exit.reason, &message);
        } else {
            tracing::debug!(container, reason = exit.reason, "{message}");
        }

        if will_restart && self.termination_reason().is_none() {
            let backoff_ms = seen.backoff.earliest_ms(exit.finished_ms).saturating_sub(now_ms());
            tracing::debug!(container, backoff_ms, "the restart policy requires another attempt");
        }
    }

    pub(super) fn log_probe_failure(&self, container: &str, kind: ProbeKind, cause: &CheckFailure) {
        let probe = self.container(container).and_then(|container| match kind {
            ProbeKind::Startup => container.startup_probe,
            ProbeKind::Liveness => container.liveness_probe,
            ProbeKind::Readiness => container.readiness_probe,
        });
        let cause = cause.redacted(probe.is_none_or(|probe| probe.exec.is_some()));
        let message = format!("{} probe failed: {cause}", kind.label());
        self.ctx.log_failure(self.pod(), Some(container), "Unhealthy", &message);
    }

    /// Why the pod is being removed from this node, if it is.
    pub(super) fn removal_reason(&self) -> Option<String> {
        if self.pod().metadata.deletion_timestamp.is_none() {
            // A pod never changes its node, so one that disappears was deleted without a grace period.
            return self.current.removed.then(|| "the pod was deleted".into());
        }

        let mut conditions = self.pod().status.iter().flat_map(|status| status.conditions.iter().flatten());
        let disruption =
            conditions.find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True");
        Some(match disruption.and_then(|condition| condition.reason.as_deref()) {
            Some(reason) => format!("the pod was deleted ({})", one_line(reason)),
            None => "the pod was deleted".into(),
        })
    }

    fn termination_reason(&self) -> Option<String> {
        let reason = self.removal_reason().or_else(|| self.observed.end.as_ref().map(describe));
        let reason = reason.or_else(|| self.observed.awaits_disk.as_ref().map(|_| "its volume fills the disk".into()));
        reason.or_else(|| self.is_suspended().then(|| "the machine shuts down, and the pod waits for it".into()))
    }
}

fn describe(outcome: &PodOutcome) -> String {
    match outcome.reason.as_str() {
        "" if outcome.failed => "the pod has failed".into(),
        "" => "the pod has completed".into(),
        reason => one_line(&format!("{reason}: {}", outcome.message)),
    }
}

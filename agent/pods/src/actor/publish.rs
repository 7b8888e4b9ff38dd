//! Publishes a pod's status, on-disk record and stream endpoints, and reports its removal.

use super::PodActor;
use crate::life::lease;
use crate::life::listening::{PortReport, reports_ports};
use crate::life::observed::{Sandbox, Stage, public_id};
use crate::life::record::PodRecord;
use crate::life::restart::restarts;
use crate::life::status::status;
use crate::logging::spawn_blocking_step;
use crate::metrics;
use crate::report::Report;
use crate::spec::ephemeral;
use crate::spec::translate::container_id;
use crate::spec::translate::identity;
use crate::steps::start::{keep_logs, link_log, place_logs};
use crate::storage::exposed;
use crate::streams::directory::{ContainerSnapshot, PodSnapshot};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use std::path::Path;
use std::time::Duration;

/// The longest time for which a transient status is held back.
const HOLD_MS: u64 = 1_000;
/// A status is stored before it is reported, unless that takes longer. A pod on a stalled disk must lose its endpoints.
const RECORD_WAIT: Duration = Duration::from_secs(1);

impl PodActor {
    /// Publishes, saves and reports any changes.
    pub(super) async fn publish(&mut self, now: u64) {
        if self.observed.cleaned {
            return;
        }
        self.publish_snapshot();
        if self.skip_status {
            return;
        }

        let downward_context = self.ctx.situation(self.observed.shown_ip.as_ref());
        let mut status = status(self.pod(), &self.observed, &downward_context, &self.reported, now);
        keep_old_ids(&mut status, &self.reported);

        let is_pending = |status: &PodStatus| status.phase.as_deref().is_none_or(|phase| phase == "Pending");
        if is_pending(&self.reported) && status.phase.as_deref() == Some("Running") {
            metrics::POD_START.observe(&[], Duration::from_millis(now.saturating_sub(self.observed.start_ms)));
        }
        if matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
            // The scheduler may reassign its resources as soon as it sees this status.
            self.occupant.release();
        }

        let has_changed = status != self.reported;
        if has_changed || self.saved.as_ref() != Some(&self.observed) {
            self.save(status.clone());
        }
        if has_changed {
            // A fenced pod's status takes part in its lease.
            let is_transient = lease::request(self.pod()).is_none()
                && is_transient(self.pod(), &self.observed.sandbox, &self.reported, &status)
                && (self.has_reported || self.report_ms.is_some() || self.reported.phase.is_none());
            self.report_ms = is_transient.then(|| self.report_ms.unwrap_or(now + HOLD_MS));
            self.reported = status;
            self.has_reported = false;
        }

        // A restarted agent reports every status once, because the control plane may have changed it meanwhile.
        if !self.has_reported && self.report_ms.is_none_or(|due_ms| due_ms <= now) {
            self.has_reported = true;
            self.report_ms = None;
            if tokio::time::timeout(RECORD_WAIT, self.record.written()).await.is_err() {
                tracing::debug!("the disk is slow, so the pod's status is reported before it is stored");
            }

            let id = identity(self.pod());
            let status = self.reported.clone();
            tracing::debug!(phase = status.phase, "reporting the pod's status");
            let report =
                Report::PodStatus { namespace: id.namespace, name: id.name, uid: id.uid, status: Box::new(status) };
            let _ = self.ctx.reports.send(report).await;
        }
    }

    pub(super) fn save(&mut self, status: PodStatus) {
        let record = PodRecord { pod: Pod::clone(self.pod()), observed: self.observed.clone(), status };
        self.saved = Some(self.observed.clone());
        self.record.save(record);
    }

    /// Shows an adopted pod's logs to collectors. COMPAT(0.1): those agents did not.
    pub(super) fn publish_logs(&self) {
        for (name, observed) in &self.observed.containers {
            if self.paths.log(name, observed.attempt).exists() {
                place_logs(&self.ctx, &self.paths);
                link_log(&self.ctx, self.pod(), &self.paths, name, observed.attempt);
            }
        }
    }

    fn publish_snapshot(&self) {
        let spec = self.pod().spec.clone().unwrap_or_default();
        let spec_containers = spec.containers.iter().chain(spec.init_containers.iter().flatten()).cloned();
        let ephemeral_containers = spec.ephemeral_containers.iter().flatten().map(ephemeral::container);

        let container_snapshot = |container: &Container| {
            let observed = self.observed.containers.get(&container.name).cloned().unwrap_or_default();
            let started_ms = match &observed.stage {
                Stage::Running { started_ms, .. } => Some(*started_ms),
                _ => None,
            };
            let is_running = started_ms.is_some();
            let has_started = is_running || matches!(observed.stage, Stage::Exited(_));
            let latest_attempt = if has_started { Some(observed.attempt) } else { observed.attempt.checked_sub(1) };
            let log = |attempt: Option<u32>| attempt.map(|attempt| self.paths.log(&container.name, attempt));
            let will_restart = observed.exit().is_none_or(|exit| restarts(&spec, &container.name, exit.code))
                && self.observed.end.is_none();

            ContainerSnapshot {
                running: is_running.then(|| container_id(&container.name, observed.attempt)),
                started_ms,
                restarts: latest_attempt.unwrap_or(0),
                log: log(latest_attempt),
                previous: log(latest_attempt.and_then(|latest_attempt| latest_attempt.checked_sub(1))),
                tty: container.tty.unwrap_or(false),
                stdin_once: container.stdin_once.unwrap_or(false),
                is_live: is_running || (will_restart && self.pod().metadata.deletion_timestamp.is_none()),
            }
        };

        let snapshot = PodSnapshot {
            object: self.pod().clone(),
            start_ms: self.observed.start_ms,
            uid: identity(self.pod()).uid,
            paths: self.paths.clone(),
            sandbox: self.sandbox.clone(),
            is_terminating: self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some(),
            is_torn_down: self.observed.sandbox == Sandbox::None,
            ports: reports_ports(self.pod())
                .then(|| PortReport { current: self.observed.listening.clone(), sender: self.measured_ports.clone() }),
            own_network: spec.host_network != Some(true),
            containers: spec_containers
                .chain(ephemeral_containers)
                .map(|container| (container.name.clone(), container_snapshot(&container)))
                .collect(),
        };
        self.directory.set(&self.key(), snapshot);
    }

    /// Removes the pod's remaining files and reports it as gone.
    pub(super) async fn clean(&mut self) {
        // A later write would create the directory again.
        self.record.written().await;

        let id = identity(self.pod());
        keep_logs(&self.ctx, self.pod(), &self.paths, |_| true).await;
        self.directory.remove(&self.key(), &id.uid);
        self.ctx.running.release(self.pod());
        self.release_devices();
        metrics::PROBES.forget("pod_uid", &id.uid);

        let reason = self.removal_reason().unwrap_or_else(|| "the pod has no spec".into());
        tracing::info!("removing the pod with its files and logs: {reason}");
        let ctx = self.ctx.clone();
        let paths = self.paths.clone();
        let removed = spawn_blocking_step(move || {
            exposed::remove(&ctx.deps.mounts.dir, &paths.dir);
            let discard = |dir: &Path| ctx.deps.runtime.trash().discard(dir);
            let files = discard(&paths.dir);
            let logs = ctx.config.var_log.remove(&paths.logs, discard);
            for (dir, removed) in [(&paths.dir, files), (&paths.logs, logs)] {
                if let Err(error) = removed {
                    tracing::error!(dir = %dir.display(), "failed to remove pod files: {error}");
                }
            }
        });
        let _ = removed.await;

        self.observed.cleaned = true;
        let _ = self.ctx.reports.send(Report::PodGone { namespace: id.namespace, name: id.name, uid: id.uid }).await;
    }
}

/// Whether a status is usually replaced within milliseconds, and no controller waits for it: the first one, before the
/// pod has an address, or one that only acknowledges the generation of a deletion. Each report costs a durable write.
fn is_transient(pod: &Pod, sandbox: &Sandbox, previous: &PodStatus, status: &PodStatus) -> bool {
    let without_generation = |status: &PodStatus| {
        let mut status = PodStatus { observed_generation: None, ..status.clone() };
        for condition in status.conditions.iter_mut().flatten() {
            condition.observed_generation = None;
        }
        status
    };
    (previous.phase.is_none() && *sandbox == Sandbox::Creating && status.phase.as_deref() == Some("Pending"))
        || (pod.metadata.deletion_timestamp.is_some() && without_generation(previous) == without_generation(status))
}

/// COMPAT(0.1): keeps the ID `skiff://UID/NAME-ATTEMPT` of a container that those agents started, because clients take
/// a new ID for a restart.
fn keep_old_ids(status: &mut PodStatus, reported: &PodStatus) {
    let previous = reported.container_statuses.iter().chain(&reported.init_container_statuses).flatten();
    for old_id in previous.filter_map(|container| container.container_id.as_ref()) {
        let Some((uid, id)) = old_id.trim_start_matches("skiff://").split_once('/') else { continue };
        let new_id = Some(format!("skiff://{}", public_id(uid, id)));
        let mut statuses = status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).flatten();
        if let Some(matching) = statuses.find(|container| container.container_id == new_id) {
            matching.container_id = Some(old_id.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::life::status::time;

    #[test]
    fn holds_back_only_statuses_that_nothing_waits_for() {
        let status = |phase: &str, generation| PodStatus {
            phase: Some(phase.into()),
            observed_generation: Some(generation),
            ..PodStatus::default()
        };

        let mut pod = Pod::default();
        let ready = Sandbox::Ready { ip: None };
        let none = PodStatus::default();
        assert!(is_transient(&pod, &Sandbox::Creating, &none, &status("Pending", 1)));
        assert!(!is_transient(&pod, &ready, &none, &status("Pending", 1)));
        assert!(!is_transient(&pod, &Sandbox::Creating, &status("Running", 1), &status("Pending", 1)));
        assert!(!is_transient(&pod, &ready, &status("Running", 1), &status("Running", 2)));

        pod.metadata.deletion_timestamp = Some(time(0));
        assert!(is_transient(&pod, &ready, &status("Running", 1), &status("Running", 2)));
        assert!(!is_transient(&pod, &ready, &status("Running", 1), &status("Failed", 2)));
    }
}

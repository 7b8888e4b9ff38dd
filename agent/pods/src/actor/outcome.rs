//! Applies container exits, subtask results and probe results to a pod's observed state.

use super::decisions::RestartReason;
use super::{CONFIG_RETRY_MS, Event, PodActor, SETUP_FIRST_MS, SETUP_LONGEST_MS};
use crate::context::now_ms;
use crate::eviction::limit_events::report_denied_fork;
use crate::eviction::shutdown::KILLED;
use crate::life::addresses::PodIps;
use crate::life::backoff::Backoff;
use crate::life::backoff::DOCKER_RESET_AFTER_MS;
use crate::life::listening::reports_ports;
use crate::life::observed::{Exit, Sandbox, Stage, Volumes};
use crate::life::plan::EVICTED;
use crate::life::restart::{restarts, start_over, stays_exited};
use crate::logging::spawn_step;
use crate::probes::probe::{ProbeKind, ProbeUpdate};
use crate::spec::docker::keeps_files;
use crate::spec::ephemeral;
use crate::spec::resources::containers;
use crate::spec::resources::has_memory_limit;
use crate::spec::translate::container_id;
use crate::spec::translate::identity;
use crate::steps::preconditions::Blocked;
use crate::steps::start::{StartError, Started};
use crate::streams::logs::termination_message;
use futures_util::FutureExt as _;
use skiff_runtime::Phase;
use std::time::Duration;

/// Limit on the combined termination messages of a pod's containers, as in the kubelet.
const MESSAGES_BYTES_MAX: usize = 12 << 10;
/// A blocked pod has no backoff, so that it starts as soon as its disk is mounted or the other pod has exited.
const BLOCKED_RETRY_MS: u64 = 1_000;
const BLOCKED_REPORT_MS: u64 = 300_000;

/// Removes an exited instance. After a failure it is removed with the sandbox.
async fn remove_container(sandbox: skiff_runtime::Pod, id: String) {
    if let Err(error) = sandbox.remove_container(&id).await {
        tracing::debug!(id, "cannot remove the exited container: {error}");
    }
}

impl PodActor {
    /// Applies the runtime's state: container exits and sandbox loss.
    pub(super) async fn observe(&mut self) {
        let Some(sandbox) = self.sandbox.clone() else { return self.mark_exited_without_sandbox().await };
        let state = sandbox.state();

        let running: Vec<(String, u32)> = self
            .observed
            .containers
            .iter()
            .filter(|(_, observed)| matches!(observed.stage, Stage::Running { .. }))
            .map(|(name, observed)| (name.clone(), observed.attempt))
            .collect();
        for (name, attempt) in running {
            let id = container_id(&name, attempt);
            let runtime_container = state.containers.iter().find(|container| container.id == id);
            let exit = match runtime_container {
                Some(exited) if exited.phase == Phase::Exited => Some(self.exit_from_runtime(&name, attempt, exited)),
                Some(_) if state.fenced => {
                    let killed = Exit { id: id.clone(), code: 137, reason: "Error".into(), ..Exit::default() };
                    Some(Exit {
                        started_ms: runtime_container.map_or(0, |container| container.started_ms),
                        finished_ms: now_ms(),
                        ..killed
                    })
                }
                Some(_) if !state.gone => None,
                None if !state.gone && !state.synced => None,
                _ => Some(Exit {
                    id: id.clone(),
                    code: 137,
                    reason: "ContainerStatusUnknown".into(),
                    message: "The container exited together with the pod's helper process".into(),
                    started_ms: now_ms(),
                    finished_ms: now_ms(),
                    ..Exit::default()
                }),
            };

            if let Some(exit) = exit {
                if exit.reason == "OOMKilled" {
                    self.report_memory_kill(&name, &exit).await;
                }
                if exit.code != 0 && sandbox.denied_forks(&id) > 0 {
                    report_denied_fork(&self.ctx, self.pod(), &sandbox).await;
                }
                self.ended(&name, exit).await;
                if !state.gone {
                    // Persist the exit code before the helper discards it.
                    self.save(self.reported.clone());
                    let sandbox = sandbox.clone();
                    spawn_step(self.record.written().then(|()| remove_container(sandbox, id)));
                }
            }
        }

        if state.gone && matches!(self.observed.sandbox, Sandbox::Ready { .. }) {
            self.observed.sandbox = Sandbox::Lost;
            self.event(None, false, "SandboxChanged", "Pod sandbox changed, it will be killed and re-created.".into())
                .await;
        }
        self.observe_lease(&state).await;
    }

    /// Marks recorded containers as exited if the sandbox is gone, as after a power failure. A deleted pod gets no new
    /// sandbox and would otherwise wait for their exit forever.
    async fn mark_exited_without_sandbox(&mut self) {
        let running =
            self.observed.containers.iter().filter(|(_, observed)| matches!(observed.stage, Stage::Running { .. }));
        for (name, observed) in running.map(|(name, observed)| (name.clone(), observed.clone())).collect::<Vec<_>>() {
            let Stage::Running { started_ms, .. } = observed.stage else { continue };
            let exit = Exit {
                id: container_id(&name, observed.attempt),
                code: 137,
                reason: "ContainerStatusUnknown".into(),
                message: "The container exited together with the pod's helper process".into(),
                started_ms,
                finished_ms: now_ms(),
                ..Exit::default()
            };
            self.ended(&name, exit).await;
        }
    }

    /// Removes instances whose exit a previous agent recorded just before it stopped.
    pub(super) fn remove_exited(&self) {
        let Some(sandbox) = &self.sandbox else { return };
        let exits =
            self.observed.containers.values().flat_map(|observed| observed.exit().into_iter().chain(&observed.last));
        for exit in exits {
            spawn_step(remove_container(sandbox.clone(), exit.id.clone()));
        }
    }

    pub(super) fn release_devices(&self) {
        let uid = identity(self.pod()).uid;
        self.ctx.deps.devices.release(|pod| pod == uid);
    }

    fn exit_from_runtime(&self, name: &str, attempt: u32, exited: &skiff_runtime::ContainerState) -> Exit {
        let was_chosen = self.memory_kill(&exited.id).is_some() && exited.exit_code == KILLED;
        let was_hit = exited.oom_killed && exited.exit_code == KILLED && !has_memory_limit(self.pod(), name);
        let reason = match (exited.oom_killed || was_chosen, exited.exit_code) {
            (true, _) => "OOMKilled",
            (false, 0) => "Completed",
            _ => "Error",
        };

        let should_use_logs = self
            .container(name)
            .is_some_and(|container| container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError"));
        let log = (should_use_logs && exited.exit_code != 0).then(|| self.paths.log(name, attempt));
        let mut message = termination_message(&self.paths.termination(name, attempt), log.as_deref());
        let bytes_max = MESSAGES_BYTES_MAX / containers(self.pod()).count().max(1);
        message.truncate(message.floor_char_boundary(bytes_max));

        Exit {
            id: exited.id.clone(),
            code: exited.exit_code,
            signal: exited.signal,
            reason: reason.into(),
            message,
            started_ms: exited.started_ms,
            finished_ms: exited.finished_ms,
            hook_failure: None,
            lacked_node_memory: was_chosen || was_hit,
        }
    }

    pub(super) async fn ended(&mut self, name: &str, mut exit: Exit) {
        exit.hook_failure = self.live.remove(name).and_then(|tasks| tasks.hook_failure);
        let restart_count = self.seen(name).restarts;
        let will_restart = self.pod().spec.as_ref().is_some_and(|spec| restarts(spec, name, exit.code))
            && !stays_exited(self.pod(), name, &exit, restart_count);
        self.log_exit(name, &exit, will_restart);
        // A leak needs longer than that to fill the node, and would never be slowed down.
        let has_run_well =
            exit.finished_ms.saturating_sub(exit.started_ms) >= DOCKER_RESET_AFTER_MS && !exit.lacked_node_memory;
        if keeps_files(self.pod()) && has_run_well {
            self.seen(name).backoff = Default::default();
        }

        let observed = self.seen(name);
        observed.stage = Stage::Exited(exit);
        observed.started = false;
        observed.ready = false;

        let is_backing_off = observed.backoff.wait_ms > 0;
        let is_active = self.pod().metadata.deletion_timestamp.is_none() && self.observed.end.is_none();
        if is_backing_off && will_restart && is_active && !self.is_suspended() {
            let id = identity(self.pod());
            let message =
                format!("Back-off restarting failed container {name} in pod {}_{}({})", id.name, id.namespace, id.uid);
            self.event(Some(name), true, "BackOff", message).await;
        }
    }

    pub(super) async fn handle(&mut self, event: Event) {
        let now = now_ms();
        match event {
            Event::Sandbox(Ok((sandbox, ip))) => {
                tracing::debug!(ips = ?ip.as_deref().unwrap_or_default(), "created the sandbox");
                self.set_sandbox(sandbox);
                self.sandbox_backoff = Backoff::default();
                self.blocked = None;
                let ip = ip.map(PodIps);
                self.observed.sandbox = Sandbox::Ready { ip: ip.clone() };
                let host_ips = self.ctx.host_ips();
                self.observed.ip = ip;
                self.observed.shown_ip = self.observed.ip.clone().or(host_ips);
            }
            Event::Sandbox(Err((reason, message))) => {
                self.sandbox_backoff.attempt_within(now, SETUP_FIRST_MS, SETUP_LONGEST_MS);
                let retry_ms = now + self.sandbox_backoff.wait_ms;
                self.observed.sandbox = Sandbox::Failed { message: message.clone(), retry_ms, awaited: None };
                self.event(None, true, reason, message).await;
            }
            Event::Blocked(blocked) => self.wait_while_blocked(blocked, now).await,
            Event::AddressLost(ips) => {
                // Containers may have read the address, so they start again with the new one.
                if self.observed.sandbox == (Sandbox::Ready { ip: Some(PodIps(ips)) }) {
                    self.observed.sandbox = Sandbox::Lost;
                    let message = "The pod has lost its address, it will be killed and re-created.";
                    self.event(None, true, "SandboxChanged", message.into()).await;
                }
            }
            Event::TornDown => self.torn_down(),
            Event::Files { first, result } => self.files_written(first, result, now).await,
            Event::Started { name, attempt, result } => self.started(&name, attempt, result, now).await,
            Event::Probe { name, attempt, update } => self.on_probe(&name, attempt, update).await,
            Event::Leased(request) => self.on_lease_confirmed(request),
            Event::WroteData => self.observed.writes_data = Some(true),
            Event::Evicted(message) => {
                self.fail(EVICTED, message).await;
            }
        }
    }

    async fn wait_while_blocked(&mut self, Blocked { reason, message, awaited }: Blocked, now: u64) {
        self.observed.sandbox = Sandbox::Failed { message: message.clone(), retry_ms: now + BLOCKED_RETRY_MS, awaited };

        let is_recent =
            |(reported, at_ms): &(String, u64)| *reported == message && now.abs_diff(*at_ms) < BLOCKED_REPORT_MS;
        if !self.blocked.as_ref().is_some_and(is_recent) {
            tracing::warn!(reason, "the pod waits: {message}");
            self.blocked = Some((message.clone(), now));
            self.ctx.report_event(self.pod(), None, true, reason, message).await;
        }
    }

    /// Handles a completed teardown. If the pod is still active, all its containers start again.
    fn torn_down(&mut self) {
        self.observed.sandbox = Sandbox::None;
        self.observed.volumes = Volumes::None;
        self.refresh_is_stale = self.refreshing;
        self.renew_ms = u64::MAX;
        self.observed.ip = None;

        if self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some() {
            self.allocation.release();
            self.release_devices();
            return;
        }

        self.start_over(now_ms());
    }

    pub(super) fn start_over(&mut self, now: u64) {
        if let Some(spec) = &self.current.pod.spec {
            start_over(spec, &mut self.observed, now);
        }
    }

    async fn files_written(&mut self, is_first: bool, result: Result<u64, String>, now: u64) {
        self.refreshing = false;
        let is_stale = std::mem::take(&mut self.refresh_is_stale);
        match result {
            // The sandbox and its files were removed meanwhile. A new sandbox may be waiting for its own.
            _ if is_stale => self.observed.volumes = Volumes::None,
            _ if self.sandbox.is_none() || (is_first && self.observed.volumes != Volumes::Preparing) => {}
            Ok(renew_ms) => {
                tracing::debug!(first = is_first, "wrote the volumes' files");
                self.renew_ms = if self.refresh_again { now } else { renew_ms };
                self.files_backoff = Backoff::default();
                if is_first {
                    self.observed.volumes = Volumes::Ready;
                }
            }
            Err(cause) => {
                self.event(None, true, "FailedMount", cause.clone()).await;
                self.files_backoff.attempt_within(now, SETUP_FIRST_MS, SETUP_LONGEST_MS);
                let retry_ms = now + self.files_backoff.wait_ms;
                self.renew_ms = if is_first { u64::MAX } else { retry_ms };
                if is_first {
                    self.observed.volumes = Volumes::Failed { message: cause, retry_ms };
                }
            }
        }
    }

    async fn started(&mut self, name: &str, attempt: u32, result: Result<Started, StartError>, now: u64) {
        let observed = self.seen(name);
        if observed.attempt != attempt || !matches!(observed.stage, Stage::Starting) {
            return;
        }

        let waiting = |reason: &str, message: String, retry_ms: u64| Stage::Waiting {
            reason: reason.into(),
            message,
            retry_ms,
            since_ms: now,
        };
        match result {
            Ok(started) => {
                observed.image_ref = started.image_ref;
                observed.image_backoff = Default::default();
                observed.stage = Stage::Running { started_ms: now, killing: false };
                if self.pod().spec.as_ref().is_some_and(|spec| ephemeral::find(spec, name).is_none()) {
                    self.forget_ports();
                }
                self.start_probes(name, Duration::ZERO);
                self.watch_data();
                if let Some(cause) = started.hook_failure {
                    let grace =
                        self.pod().spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30);
                    let reason = RestartReason::FailedHook(cause);
                    self.live.entry(name.to_owned()).or_default().hook_failure = Some(reason.to_string());
                    self.kill(name, grace.max(0) as u64, Some(reason)).await;
                }
            }
            Err(StartError::Image { reason, message }) => {
                observed.image_backoff.attempt(now);
                let retry_ms = now + observed.image_backoff.wait_ms;
                observed.stage = waiting(reason, message, retry_ms);
            }
            Err(StartError::Config(message)) => {
                observed.stage = waiting("CreateContainerConfigError", message, now + CONFIG_RETRY_MS)
            }
            Err(StartError::Unsupported(message)) => {
                observed.image_backoff.attempt(now);
                let retry_ms = now + observed.image_backoff.wait_ms;
                observed.stage = waiting("CreateContainerError", message, retry_ms);
            }
            Err(StartError::Run { image_ref, message }) => {
                observed.image_ref = image_ref;
                let exit = Exit {
                    id: container_id(name, attempt),
                    code: 128,
                    reason: "StartError".into(),
                    message,
                    started_ms: now,
                    finished_ms: now,
                    ..Exit::default()
                };
                self.ended(name, exit).await;
            }
            Err(StartError::Cancelled) => observed.stage = Stage::default(),
        }
    }

    /// A container has started. The status that makes the pod Ready must show that it does not listen yet.
    pub(super) fn forget_ports(&mut self) {
        self.observed.listening = reports_ports(self.pod()).then(Default::default);
    }

    pub(super) fn take_measured_ports(&mut self) {
        let measured = self.measured_ports.borrow().clone();
        let starts = self.observed.containers.values().filter_map(|observed| match observed.stage {
            Stage::Running { started_ms, .. } => Some(started_ms),
            _ => None,
        });

        if starts.max() == measured.started_ms {
            tracing::debug!(ports = measured.ports.as_ref().map(ToString::to_string), "the pod's ports have changed");
            self.observed.listening = measured.ports;
        }
    }

    async fn on_probe(&mut self, name: &str, attempt: u32, update: ProbeUpdate) {
        let is_frozen = self.sandbox.as_ref().is_some_and(|sandbox| sandbox.state().is_frozen());
        let observed = self.seen(name);
        if is_frozen || observed.attempt != attempt || !matches!(observed.stage, Stage::Running { .. }) {
            return;
        }

        match update {
            ProbeUpdate::Started => {
                tracing::debug!(container = name, "the container has started up: no startup probe is pending");
                observed.started = true;
            }
            ProbeUpdate::Ready(ready) => {
                tracing::debug!(container = name, ready, "the container's readiness has changed");
                observed.ready = ready;
            }
            ProbeUpdate::Failed(kind, cause) => {
                let message = format!("{} probe failed: {cause}", kind.label());
                self.log_probe_failure(name, kind, &cause);
                self.ctx.report_event(self.pod(), Some(name), true, "Unhealthy", message).await;
            }
            ProbeUpdate::Warning(kind, cause) => {
                // The cause quotes the response's body.
                tracing::debug!(container = name, ?kind, "a probe passed with a warning");
                let message = format!("{} probe warning: {cause}", kind.label());
                self.ctx.report_event(self.pod(), Some(name), true, "ProbeWarning", message).await;
            }
            ProbeUpdate::RestartRequired(kind, grace) => {
                let pod_grace = self.pod().spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
                let grace = grace.unwrap_or_else(|| pod_grace.unwrap_or(30).max(0) as u64);
                let probe_name = if kind == ProbeKind::Startup { "startup" } else { "liveness" };
                let message = format!("Container {name} failed {probe_name} probe, will be restarted");
                self.kill(name, grace, Some(RestartReason::Other(message))).await;
            }
        }
    }
}

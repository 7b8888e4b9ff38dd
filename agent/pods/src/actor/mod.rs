//! Per-pod worker task: plans, starts actions and applies their results to the observed state.
//!
//! The actor is the sole owner of the pod's state. Slow work runs in subtasks that return an [`Event`], so the actor
//! never waits for a process, an image or the network, and only briefly for the disk. A hung pod affects no other, and
//! deletions are handled immediately.

mod admission;
mod containers;
mod decisions;
mod disruption;
mod fencing;
mod kept_data;
mod outcome;
mod publish;
mod record_writer;
mod resize;
mod sandbox;
mod state;

use crate::context::{Context, now_ms};
use crate::life::addresses::PodIps;
use crate::life::allocation::PodAllocation;
use crate::life::backoff::Backoff;
use crate::life::fit::{Footprint, Occupant};
use crate::life::from_status::recover_from_status;
use crate::life::observed::{ContainerObserved, ObservedPod, Sandbox, Stage, Volumes};
use crate::life::plan::{Action, DesiredPod, plan};
use crate::life::record::PodRecord;
use crate::life::resize::{is_allocated, with_allocated};
use crate::logging;
use crate::objects::Key;
use crate::outcome::PodOutcome;
use crate::spec::ephemeral;
use crate::spec::resources::containers;
use crate::spec::translate::container_id;
use crate::spec::translate::{PodPaths, identity};
use crate::steps::{mounts, prepare};
use crate::streams::directory::PodDirectory;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use record_writer::RecordWriter;
pub use record_writer::records_written;
use skiff_daemon::clock::ClockSteps;
use skiff_runtime::{Pod as RuntimePod, PodState as RuntimeState};
use state::Event;
pub use state::{PodActor, PodInput};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Capacity of the subtask result queue, more than any pod needs at once.
const EVENTS_MAX: usize = 64;
/// Exponential backoff limits for sandbox and volume setup, matching the kubelet's volume operations.
const SETUP_FIRST_MS: u64 = 500;
const SETUP_LONGEST_MS: u64 = 122_000;
/// Retry delay after a container configuration error, unless a referenced object changes first.
const CONFIG_RETRY_MS: u64 = 5_000;
/// Delay between an image change and stopping the container. The kubelet takes a second or more, and clients that patch
/// a pod and read it back expect it to be still ready.
const REPLACE_AFTER_MS: u64 = 1_500;

impl PodActor {
    /// Creates the worker for a new pod.
    pub fn new(ctx: Arc<Context>, directory: PodDirectory, mut input: watch::Receiver<PodInput>) -> PodActor {
        let current = input.borrow_and_update().clone();
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let paths = PodPaths::new(&ctx.config.root_dir, &ctx.config.log_dir, &identity(&current.pod));
        let api_status = current.pod.status.clone().unwrap_or_default();
        let is_terminal = matches!(api_status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let mut observed = ObservedPod { start_ms: now_ms(), ..ObservedPod::default() };

        if is_terminal {
            let has_failed = api_status.phase.as_deref() == Some("Failed");
            observed.end = Some(PodOutcome {
                failed: has_failed,
                reason: api_status.reason.clone().unwrap_or_default(),
                message: String::new(),
            });
        }

        let allocation = PodAllocation::new(&ctx.ledger, identity(&current.pod).uid);
        let occupant = Occupant::new(ctx.occupancy.clone(), identity(&current.pod).uid);
        let pressure_state = ctx.strain.subscribe();
        PodActor {
            ctx,
            directory,
            input,
            current,
            record: RecordWriter::new(paths.dir.clone()),
            paths,
            created_ms: observed.start_ms,
            observed,
            sandbox: None,
            fencing: Default::default(),
            states: None,
            storage: None,
            data_watch: None,
            pressure_state,
            last_memory_kill: None,
            live: BTreeMap::new(),
            measured_ports: watch::Sender::default(),
            reported: PodStatus::default(),
            has_reported: false,
            report_ms: None,
            tokens: None,
            saved: None,
            allocation,
            occupant,
            replace_ms: 0,
            resize_retry_ms: 0,
            renew_ms: u64::MAX,
            stopping_since_ms: None,
            refreshing: false,
            refresh_is_stale: false,
            refresh_again: false,
            blocked: None,
            sandbox_backoff: Backoff::default(),
            files_backoff: Backoff::default(),
            skip_status: is_terminal,
            events,
            sender,
        }
    }

    /// Adopts a pod from a previous agent. `sandbox` is set if it is still alive.
    pub fn adopt(
        ctx: Arc<Context>,
        directory: PodDirectory,
        input: watch::Receiver<PodInput>,
        record: PodRecord,
        sandbox: Option<RuntimePod>,
    ) -> PodActor {
        let mut actor = PodActor::new(ctx, directory, input);
        let _span = actor.span().entered();
        actor.observed = record.observed;
        actor.reported = record.status;
        actor.skip_status = false;

        let is_alive = sandbox.is_some();
        if let Some(sandbox) = sandbox {
            actor.ctx.running.adopt(actor.pod());
            actor.set_sandbox(sandbox);
        }

        actor.resume(is_alive);
        actor.publish_logs();
        actor.restart_static_after_shutdown();
        actor.resume_after_shutdown();
        if actor.observed.end.is_none() {
            // Register it before any new pod is admitted.
            actor.occupant.set(Footprint::of(&with_allocated(actor.pod(), &actor.observed.given)));
        }
        actor
    }

    /// The span in which to run this worker.
    pub fn span(&self) -> tracing::Span {
        logging::span(self.pod())
    }

    /// Resumes interrupted operations from the runtime's state.
    fn resume(&mut self, is_alive: bool) {
        match (&self.observed.sandbox, is_alive) {
            (Sandbox::Ready { .. }, true) | (Sandbox::None, false) => {}
            _ => self.observed.sandbox = Sandbox::Lost,
        }
        if self.observed.volumes != Volumes::Ready {
            self.observed.volumes = Volumes::None;
        }

        let sandbox = self.sandbox.clone();
        let was_starting = self.observed.containers.values().any(|observed| observed.stage == Stage::Starting);
        let mut running = Vec::new();
        for (name, observed) in &mut self.observed.containers {
            let state = sandbox.as_ref().and_then(|sandbox| sandbox.container(&container_id(name, observed.attempt)));
            if matches!(observed.stage, Stage::Starting) {
                observed.stage = match state {
                    Some(state) => Stage::Running { started_ms: state.started_ms, killing: false },
                    None => Stage::default(),
                };
            }
            if let Stage::Running { started_ms, killing } = &mut observed.stage {
                *killing = false;
                running.push((name.clone(), *started_ms));
            }
        }

        if was_starting {
            self.forget_ports();
        }
        if is_alive && self.observed.sandbox != Sandbox::Lost {
            for (name, started_ms) in running {
                self.start_probes(&name, Duration::from_millis(now_ms().saturating_sub(started_ms)));
            }
            self.remove_exited();
            // Both are idempotent, and restore addresses and tokens.
            self.reattach();
            self.refresh(false);
        }
    }

    /// Runs until the pod is gone or the agent stops.
    pub async fn run(mut self) {
        tracing::debug!(uid = self.pod().metadata.uid, "the pod is assigned to this node");
        let mut clock = ClockSteps::subscribe();
        let mut measured_ports = self.measured_ports.subscribe();
        recover_from_status(&self.current.pod, &mut self.observed, now_ms());

        self.admit().await;
        self.init_allocation();
        // The pod's record may be lost, or older than its volume records.
        if self.observed.sandbox == Sandbox::None && mounts::pods(&self.ctx).contains(&identity(self.pod()).uid) {
            self.observed.sandbox = Sandbox::Lost;
        }
        self.handle_disruption().await;

        loop {
            let started_at = std::time::Instant::now();
            self.observe().await;
            if let Some(step_ms) = clock.take() {
                self.follow_clock(step_ms);
            }

            let now = now_ms();
            self.resize(now).await;
            self.follow_suspension(now);
            let input = self.current.clone();
            let PodInput { pod, removed, lacks_volumes, .. } = &input;
            let desired = DesiredPod { pod, removed: *removed, lacks_volumes: *lacks_volumes };
            let plan = plan(desired, &self.observed, now);

            let mut should_repeat = false;
            for action in plan.actions {
                should_repeat |= self.act(action, now).await;
            }
            if should_repeat {
                continue;
            }

            self.publish(now).await;
            crate::metrics::POD_WORKER.observe(&[("operation_type", "sync")], started_at.elapsed());
            if self.observed.cleaned {
                return;
            }

            let retry_ms = [self.resize_retry_ms, self.replace_ms].into_iter().filter(|at_ms| *at_ms > now);
            let wake_ms = plan.wake_ms.into_iter().chain(retry_ms).chain(self.report_ms).fold(self.renew_ms, u64::min);
            let is_resize_pending = self.observed.resize.pending.is_some();

            tokio::select! {
                changed = self.input.changed() => match changed {
                    Ok(()) => self.take_input(),
                    // The agent is stopping. The pod continues to run.
                    Err(_) => return,
                },
                Some(event) = self.events.recv() => self.handle(event).await,
                Ok(()) = measured_ports.changed() => self.take_measured_ports(),
                () = wait_for_change(&mut self.states) => {}
                () = self.allocation.freed(), if is_resize_pending => {}
                Ok(()) = self.pressure_state.changed() => self.handle_disruption().await,
                step_ms = clock.stepped() => self.follow_clock(step_ms),
                () = sleep_until(wake_ms), if wake_ms < u64::MAX => {
                    if self.renew_ms <= now_ms() {
                        self.refresh(false);
                    }
                }
            }

            while let Ok(event) = self.events.try_recv() {
                self.handle(event).await;
            }
        }
    }

    /// Moves the timers along with a step of the wall clock, and renews the tokens, which may be invalid now.
    fn follow_clock(&mut self, step_ms: i64) {
        let shift = |at_ms: u64| at_ms.saturating_add_signed(step_ms);

        // `activeDeadlineSeconds` must not count the step. A start from before this boot had the right time already.
        if self.observed.start_ms == self.created_ms {
            self.observed.start_ms = shift(self.created_ms);
        }
        self.created_ms = shift(self.created_ms);
        self.report_ms = self.report_ms.map(shift);
        self.stopping_since_ms = self.stopping_since_ms.map(shift);
        self.replace_ms = 0;
        self.resize_retry_ms = 0;

        self.tokens = None;
        self.refresh(false);
    }

    fn take_input(&mut self) {
        let next = self.input.borrow_and_update().clone();
        let have_objects_changed = next.objects != self.current.objects;
        let has_metadata_changed = next.pod.metadata.labels != self.current.pod.metadata.labels
            || next.pod.metadata.annotations != self.current.pod.metadata.annotations;
        let next_images = containers(&next.pod).map(|container| &container.image);
        let current_images = containers(self.pod()).map(|container| &container.image);
        if next_images.ne(current_images) {
            self.replace_ms = now_ms() + REPLACE_AFTER_MS;
        }

        self.current = next;
        recover_from_status(&self.current.pod, &mut self.observed, now_ms());

        if has_metadata_changed {
            self.watch_data();
        }
        if have_objects_changed {
            // A missing object may exist now.
            for observed in self.observed.containers.values_mut() {
                if let Stage::Waiting { reason, retry_ms, .. } = &mut observed.stage
                    && reason == "CreateContainerConfigError"
                {
                    *retry_ms = 0;
                }
            }
            if let Volumes::Failed { retry_ms, .. } = &mut self.observed.volumes {
                *retry_ms = 0;
            }
            if let Sandbox::Failed { retry_ms, .. } = &mut self.observed.sandbox {
                *retry_ms = 0;
            }
        }

        if (have_objects_changed || has_metadata_changed) && prepare::follows_objects(&self.current.pod) {
            self.refresh(false);
        }
    }

    fn pod(&self) -> &Arc<Pod> {
        &self.current.pod
    }

    /// The pod with the resources that the node has granted, which differ from its spec while a resize is pending.
    fn allocated_pod(&self) -> Arc<Pod> {
        if is_allocated(self.pod(), &self.observed.given) {
            self.pod().clone()
        } else {
            Arc::new(with_allocated(self.pod(), &self.observed.given))
        }
    }

    fn key(&self) -> Key {
        let id = identity(self.pod());
        (id.namespace, id.name)
    }

    fn container(&self, name: &str) -> Option<Container> {
        let spec = self.pod().spec.as_ref()?;
        let mut spec_containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let matching = spec_containers.find(|container| container.name == name).cloned();
        matching.or_else(|| ephemeral::find(spec, name).map(ephemeral::container))
    }

    fn seen(&mut self, name: &str) -> &mut ContainerObserved {
        self.observed.containers.entry(name.to_owned()).or_default()
    }

    fn ip(&self) -> Option<PodIps> {
        self.observed.ip.clone()
    }

    async fn event(&self, container: Option<&str>, warning: bool, reason: &str, message: String) {
        self.ctx.event(self.pod(), container, warning, reason, message).await;
    }

    /// Starts an action. Returns true if the pod must be replanned immediately.
    async fn act(&mut self, action: Action, now: u64) -> bool {
        self.log_action(&action);
        match action {
            Action::CreateSandbox => self.create_sandbox(),
            Action::TearDown => self.tear_down(),
            Action::PrepareVolumes => {
                self.observed.volumes = Volumes::Preparing;
                self.refresh(true);
            }
            Action::Start { name } => self.start(&name, now),
            Action::Kill { name, grace_seconds } => {
                let remaining_seconds = self.grace_left(&name, grace_seconds, now);
                self.kill(&name, remaining_seconds, None).await;
            }
            Action::Replace { .. } if now < self.replace_ms => {}
            Action::Replace { name, grace_seconds } => {
                let message = format!("Container {name} definition changed, will be restarted");
                self.kill(&name, grace_seconds, Some(decisions::RestartReason::Other(message))).await;
            }
            Action::NotePullBackOff { name } => {
                self.note_pull_back_off(&name).await;
                return true;
            }
            Action::StartOver => {
                self.start_over(now);
                return true;
            }
            Action::End(outcome) => {
                if !outcome.reason.is_empty() {
                    self.ctx
                        .report_event(self.pod(), None, outcome.failed, &outcome.reason, outcome.message.clone())
                        .await;
                }
                self.observed.end = Some(outcome);
                return true;
            }
            Action::Clean => {
                self.clean().await;
                return true;
            }
        }
        false
    }
}

/// Waits for a runtime state change. Never completes without a sandbox.
async fn wait_for_change(states: &mut Option<watch::Receiver<RuntimeState>>) {
    match states {
        Some(receiver) => {
            if receiver.changed().await.is_err() {
                *states = None;
            }
        }
        None => std::future::pending().await,
    }
}

async fn sleep_until(at_ms: u64) {
    tokio::time::sleep(Duration::from_millis(at_ms.saturating_sub(now_ms()))).await;
}

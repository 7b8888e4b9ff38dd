//! Starts the steps that run, probe and stop a pod's containers.

use super::state::ContainerTasks;
use super::{Event, PodActor, decisions};
use crate::catch_panic::catch_panic;
use crate::context::now_ms;
use crate::life::observed::Stage;
use crate::life::resize::POD;
use crate::logging::spawn_step;
use crate::probes::probe;
use crate::spec::ephemeral;
use crate::spec::resources::with_pod_limits;
use crate::spec::translate::container_id;
use crate::spec::translate::{identity, stop_signal};
use crate::steps::kill::{ContainerStop, MIN_GRACE_AFTER_HOOK};
use crate::steps::start::{ContainerStarter, StartError, target};
use skiff_volumes::log_if_slow;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

impl PodActor {
    pub(super) fn start(&mut self, name: &str, now: u64) {
        let (Some(mut container), Some(sandbox)) = (self.container(name), self.sandbox.clone()) else { return };
        let allocated = self.observed.given.get(name).cloned();
        let pod_level = self.observed.given.get(POD).cloned();
        container.resources =
            allocated.as_ref().map(|container_resources| with_pod_limits(container_resources, pod_level.as_ref()));
        let restarts = self.seen(name).restarts;
        let resumed_image = self.image_before_shutdown(&container);

        let uses_docker_backoff = crate::spec::docker::keeps_files(self.pod());
        let is_requested = crate::spec::docker::requested_restart(self.pod(), name, restarts).is_some();
        let observed = self.seen(name);
        observed.resources = allocated;
        observed.inherited = pod_level;
        let was_replaced = std::mem::take(&mut observed.replaced);
        if let Stage::Exited(exit) = &observed.stage {
            observed.last = Some(exit.clone());
            observed.attempt += 1;
            observed.restarts += 1;
            if is_requested {
                observed.backoff = Default::default();
            } else if uses_docker_backoff {
                observed.backoff.attempt_like_docker(now);
            } else if !was_replaced {
                observed.backoff.attempt(now);
            }
        }

        observed.stage = Stage::Starting;
        observed.image = container.image.clone().unwrap_or_default();
        let attempt = observed.attempt;

        // Persist first, or a restarted agent would start the container twice.
        self.save(self.reported.clone());
        let written = self.record.written();

        let processes_of = self.processes_of(name);
        self.stopping_since_ms = None;
        let tasks = ContainerTasks::default();
        let starter = ContainerStarter {
            ctx: self.ctx.clone(),
            pod: self.allocated_pod(),
            paths: self.paths.clone(),
            sandbox,
            ip: self.observed.ip.clone(),
            processes_of,
            resumed_image,
            cancel: tasks.cancel.clone(),
        };
        self.live.insert(name.to_owned(), tasks);

        let name = name.to_owned();
        let sender = self.sender.clone();
        spawn_step(async move {
            log_if_slow("the pod's record", written).await;
            let work = starter.start(&container, attempt);
            let result = catch_panic("start", &identity(&starter.pod).uid, work).await;
            let result = result.unwrap_or_else(|message| Err(StartError::Config(message)));
            let _ = sender.send(Event::Started { name, attempt, result }).await;
        });
    }

    /// The container instance whose PID namespace an ephemeral container joins, or empty for none.
    fn processes_of(&self, name: &str) -> Result<String, String> {
        let Some(target) = self.pod().spec.as_ref().and_then(|spec| ephemeral::target(spec, name)) else {
            return Ok(String::new());
        };
        match self.observed.containers.get(target) {
            Some(observed) if matches!(observed.stage, Stage::Running { .. }) => {
                Ok(container_id(target, observed.attempt))
            }
            _ => Err(format!("unable to find target container {target}")),
        }
    }

    pub(super) async fn note_pull_back_off(&mut self, name: &str) {
        let image = self.container(name).and_then(|container| container.image).unwrap_or_default();
        let text = format!("Back-off pulling image {image:?}");
        if let Stage::Waiting { reason, message, .. } = &mut self.seen(name).stage {
            *reason = "ImagePullBackOff".into();
            *message = format!("{text}: {message}");
        }
        self.event(Some(name), false, "BackOff", text).await;
        self.ctx
            .report_event(
                self.pod(),
                Some(name),
                true,
                "Failed",
                skiff_objects::messages::state_event("ImagePullBackOff"),
            )
            .await;
    }

    pub(super) fn start_probes(&mut self, name: &str, age: Duration) {
        let (Some(container), Some(sandbox)) = (self.container(name), self.sandbox.clone()) else { return };
        let observed = self.seen(name);
        let attempt = observed.attempt;
        let restored = (observed.started, observed.ready);
        let target = target(&self.ctx, &sandbox, name, attempt, self.observed.ip.as_ref());

        let (sender, mut updates) = mpsc::channel(4);
        let events = self.sender.clone();
        let container_name = name.to_owned();
        let task = spawn_step(async move {
            let forward = async {
                while let Some(update) = updates.recv().await {
                    let event = Event::Probe { name: container_name.clone(), attempt, update };
                    if events.send(event).await.is_err() {
                        return;
                    }
                }
            };
            tokio::join!(probe::run(container, target, age, restored, sender), forward);
        });
        self.live.entry(name.to_owned()).or_default().probes = Some(AbortOnDropHandle::new(task));
    }

    /// The remaining grace period. A pod has only one, so sidecars, which stop in sequence, get the remainder.
    pub(super) fn grace_left(&mut self, name: &str, grace_seconds: u64, now: u64) -> u64 {
        if grace_seconds == 0 || self.live.get(name).is_some_and(|tasks| tasks.kill.is_some()) {
            return grace_seconds;
        }

        let stopping_since_ms = *self.stopping_since_ms.get_or_insert(now);
        let elapsed_seconds = now.saturating_sub(stopping_since_ms) / 1000;
        grace_seconds.saturating_sub(elapsed_seconds).max(MIN_GRACE_AFTER_HOOK.as_secs().min(grace_seconds))
    }

    /// Starts stopping a container, or shortens a stop in progress. `restart_reason` is set if it will be restarted.
    pub(super) async fn kill(
        &mut self,
        name: &str,
        grace_seconds: u64,
        restart_reason: Option<decisions::RestartReason>,
    ) {
        let Some(container) = self.container(name) else { return };
        let tasks = self.live.entry(name.to_owned()).or_default();
        tasks.cancel.cancel();
        let deadline_ms = now_ms().saturating_add(grace_seconds.saturating_mul(1000));

        let Some(sandbox) = self.sandbox.clone() else { return };
        let stage = self.observed.containers.get(name).map(|observed| &observed.stage);
        if !matches!(stage, Some(Stage::Running { .. })) {
            return;
        }

        let is_shortened = match &tasks.kill {
            Some((_, previous_deadline_ms)) if *previous_deadline_ms <= deadline_ms => return,
            Some(_) => true,
            None => false,
        };
        // A container may stop serving long before its exit is seen, so its readiness probe continues.
        tasks.probes = tasks.probes.take().filter(|_| container.readiness_probe.is_some());
        if is_shortened {
            tracing::debug!(container = name, grace_seconds, "shortening the grace period");
        } else {
            self.log_stop(name, grace_seconds, restart_reason.as_ref());
            let message =
                restart_reason.map_or_else(|| format!("Stopping container {name}"), |reason| reason.to_string());
            self.ctx.report_event(self.pod(), Some(name), false, "Killing", message).await;
        }

        // The spec or the tag may name another image by now.
        let image_ref = self.seen(name).image_ref.clone();
        let images = self.ctx.deps.runtime.images();
        let image = images.resolve(&image_ref).or_else(|| images.resolve(container.image.as_deref()?));
        let signal = stop_signal(&container, &image.map(|image| image.config).unwrap_or_default());
        let attempt = self.seen(name).attempt;
        if let Stage::Running { killing, .. } = &mut self.seen(name).stage {
            *killing = true;
        }

        let stop = ContainerStop {
            ctx: self.ctx.clone(),
            pod: self.pod().clone(),
            target: target(&self.ctx, &sandbox, name, attempt, self.observed.ip.as_ref()),
            container,
            grace: Duration::from_secs(grace_seconds),
            hook: !is_shortened,
            signal,
        };
        let task = AbortOnDropHandle::new(spawn_step(stop.kill()));
        self.live.entry(name.to_owned()).or_default().kill = Some((task, deadline_ms));
    }
}

//! Node-initiated pod termination: storage limits, shortages of the node and graceful shutdown.

use super::PodActor;
use crate::context::now_ms;
use crate::eviction::shutdown::{self, KILLED, REJECTED, TERMINATED, WITHDRAWAL_MAX};
use crate::life::observed::{Exit, Sandbox, Stage, Suspension};
use crate::life::plan::{Action, DISK_FULL, EVICTED};
use crate::life::restart::restarts;
use crate::logging::spawn_step;
use crate::outcome::PodOutcome;
use crate::pressure::conditions::MemoryKill;
use crate::spec::critical::{Tier, is_static};
use crate::spec::translate::identity;
use k8s_openapi::api::core::v1::Container;

/// How long the nodes take to apply a change of endpoints that the servers have stored.
const PROPAGATION_MS: u64 = 1_000;

impl PodActor {
    /// Terminates the pod as `Failed`. Returns false if it is already terminating.
    pub(super) async fn fail(&mut self, reason: &str, message: String) -> bool {
        let is_active = self.observed.end.is_none() && self.pod().metadata.deletion_timestamp.is_none();
        if is_active {
            self.act(Action::End(PodOutcome { failed: true, reason: reason.into(), message }), now_ms()).await;
        }
        is_active
    }

    /// Terminates the pod if it is selected for eviction or shutdown, or shortens its grace period.
    pub(super) async fn handle_disruption(&mut self) {
        let pressure_state = self.pressure_state.borrow_and_update().clone();
        if let Some(eviction) = pressure_state.evicted.filter(|eviction| eviction.uid == identity(self.pod()).uid) {
            self.disrupt(EVICTED, &eviction.message, eviction.grace_seconds).await;
        }
        if let Some(kill) = pressure_state.killed.filter(|kill| kill.uid == identity(self.pod()).uid) {
            self.kill_for_memory(kill);
        }
        self.await_disk(pressure_state.awaiting_disk.get(&identity(self.pod()).uid).cloned()).await;
        if let Some(shutdown) = pressure_state.shutdown.filter(|shutdown| Tier::of(self.pod()) <= shutdown.tier) {
            let grace_seconds = shutdown::grace_limit(self.pod(), shutdown);
            let is_active = self.observed.end.is_none() && self.removal_reason().is_none();
            let writes_data = self.observed.writes_data == Some(true);

            if is_active && shutdown::waits_for_machine(self.pod(), &self.ctx.now(), shutdown, writes_data) {
                self.suspend(grace_seconds);
            } else {
                let message = "Pod was terminated in response to imminent node shutdown.";
                self.disrupt(TERMINATED, message, grace_seconds).await;
            }
        }
    }

    /// Stops the containers while there is a `reason`. They start again without a backoff, however they have exited.
    async fn await_disk(&mut self, reason: Option<String>) {
        let was_waiting = std::mem::replace(&mut self.observed.awaits_disk, reason.clone()).is_some();
        let Some(message) = reason.filter(|_| !was_waiting) else { return };
        let Some(spec) = &self.current.pod.spec else { return };

        for (name, container) in self.observed.containers.iter_mut().filter(|(_, container)| container.active()) {
            container.replaced |= restarts(spec, name, KILLED);
        }
        self.ctx.event(self.pod(), None, true, DISK_FULL, message).await;
    }

    /// Kills a container as the kernel would. A graceful exit would count as a success, and could need more memory.
    fn kill_for_memory(&mut self, kill: MemoryKill) {
        let Some(sandbox) = self.sandbox.clone().filter(|_| self.memory_kill(&kill.container_id).is_none()) else {
            return;
        };

        let id = kill.container_id.clone();
        self.last_memory_kill = Some(kill);
        spawn_step(async move {
            if let Err(error) = sandbox.signal(&id, libc::SIGKILL, true).await {
                tracing::debug!("the container has exited before the node could kill it: {error}");
            }
        });
    }

    /// The node's reason to kill this instance, if it has.
    pub(super) fn memory_kill(&self, id: &str) -> Option<&MemoryKill> {
        self.last_memory_kill.as_ref().filter(|kill| kill.container_id == id)
    }

    pub(super) async fn report_memory_kill(&self, name: &str, exit: &Exit) {
        let chosen = self.memory_kill(&exit.id);
        if exit.lacked_node_memory && chosen.is_none() {
            self.ctx.shortages.note_kernel_kill(self.pod());
        }

        let message = match chosen {
            Some(kill) => format!("Container {name} was killed because it ran out of memory. {}", kill.message),
            None => format!("Container {name} was killed because it ran out of memory"),
        };
        self.ctx.report_event(self.pod(), Some(name), true, "OOMKilled", message).await;
    }

    pub(super) fn is_suspended(&self) -> bool {
        matches!(self.observed.suspension, Some(Suspension::Stopping { .. }))
    }

    /// Takes the pod out of its endpoints, and then stops it until the next agent starts.
    fn suspend(&mut self, grace_seconds: u64) {
        if !self.is_suspended() {
            self.observed.grace_seconds_max = Some(grace_seconds);
            self.observed.suspension =
                Some(Suspension::Stopping { at_ms: now_ms() + WITHDRAWAL_MAX.as_millis() as u64 });
        }
    }

    /// Shortens the wait once the servers know that the pod stops, and ends the suspension once it runs again.
    pub(super) fn follow_suspension(&mut self, now: u64) {
        let Some(spec) = &self.current.pod.spec else { return };
        let containers = &mut self.observed.containers;

        match &mut self.observed.suspension {
            Some(Suspension::Stopping { at_ms }) => {
                if shutdown::awaits_machine(&self.current.pod) {
                    *at_ms = (now + PROPAGATION_MS).min(*at_ms);
                }
                // A container that exits with 0 on the signal has not completed.
                for (name, container) in containers.iter_mut().filter(|(_, container)| container.active()) {
                    container.replaced |= *at_ms <= now && restarts(spec, name, KILLED);
                }
            }
            Some(Suspension::Resuming) if matches!(self.observed.sandbox, Sandbox::Ready { .. }) => {
                let mut stages = spec.containers.iter().map(|container| Some(&containers.get(&container.name)?.stage));
                if stages.all(|stage| matches!(stage, Some(Stage::Running { .. } | Stage::Exited(_)))) {
                    self.observed.suspension = None;
                }
            }
            _ => {}
        }
    }

    /// Lets a pod that has waited for its machine start again.
    pub(super) fn resume_after_shutdown(&mut self) {
        if self.is_suspended() {
            self.observed.suspension = Some(Suspension::Resuming);
            self.observed.grace_seconds_max = None;
        }
    }

    /// The image that a container ran before the shutdown. It needs no registry, whatever the pull policy.
    pub(super) fn image_before_shutdown(&self, container: &Container) -> Option<String> {
        let observed = self.observed.containers.get(&container.name)?;
        let is_same = self.observed.suspension.is_some() && container.image.as_ref() == Some(&observed.image);
        is_same.then(|| observed.image_ref.clone())
    }

    async fn disrupt(&mut self, reason: &str, message: &str, grace_seconds: u64) {
        if self.fail(reason, message.into()).await {
            self.observed.disruption = Some(message.into());
        }
        let max_grace_seconds = self.observed.grace_seconds_max.get_or_insert(grace_seconds);
        *max_grace_seconds = grace_seconds.min(*max_grace_seconds);
    }

    /// The rejection for a new pod during node shutdown.
    pub(super) fn shutdown_rejection(&self) -> Option<PodOutcome> {
        let message = "Pod was rejected as the node is shutting down.";
        self.pressure_state.borrow().shutdown.map(|_| PodOutcome {
            failed: true,
            reason: REJECTED.into(),
            message: message.into(),
        })
    }

    /// Restarts a static pod after a node shutdown, because no controller replaces it.
    pub(super) fn restart_static_after_shutdown(&mut self) {
        let is_by_shutdown =
            self.observed.end.as_ref().is_some_and(|outcome| [TERMINATED, REJECTED].contains(&outcome.reason.as_str()));
        if is_by_shutdown && is_static(self.pod()) {
            self.observed.end = None;
            self.observed.disruption = None;
            self.observed.grace_seconds_max = None;
            if self.observed.sandbox == Sandbox::None {
                self.start_over(now_ms());
            }
        }
    }
}

//! Fencing (at-most-once execution) in the pod worker: renews the pod's lease, and reacts when its shim process
//! (helper) freezes, resumes or kills the containers.

use super::{Event, PodActor};
use crate::context::now_ms;
use crate::life::lease;
use crate::life::observed::{Sandbox, Stage};
use crate::logging::spawn_step;
use skiff_runtime::PodState as RuntimeState;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

impl PodActor {
    /// Starts the renewal task if a lease is requested or the helper may hold one.
    pub(super) fn start_lease_task(&mut self) {
        let Some(sandbox) = self.sandbox.clone().filter(|_| self.fencing.lease_holder.is_none()) else { return };
        let state = sandbox.state();
        let may_have_lease = match state.lease {
            Some(lease) => lease.armed,
            // COMPAT(0.1): those agents leased all StatefulSet pods, including those started without a lease.
            None => {
                let mut owners = self.pod().metadata.owner_references.iter().flatten();
                state.synced && (sandbox.spec().leased || owners.any(|owner| owner.kind == "StatefulSet"))
            }
        };

        let is_requested = lease::request(self.pod()).is_some() && (state.lease.is_some() || !self.fencing.released);
        if is_requested || may_have_lease && !self.fencing.released {
            let lease_holder = self.ctx.lease_holder(self.pod());
            let sender = self.sender.clone();
            let confirm = move |request| {
                let sender = sender.clone();
                async move { drop(sender.send(Event::Leased(request)).await) }
            };
            self.fencing.lease_holder = Some(AbortOnDropHandle::new(spawn_step(lease_holder.run(sandbox, confirm))));
        }
    }

    /// Records a confirmed lease request, or `None` for a release.
    pub(super) fn on_lease_confirmed(&mut self, request: Option<String>) {
        tracing::debug!(is_armed = request.is_some(), "the fencing lease has changed");
        self.fencing.released = request.is_none();
        if request.is_none() {
            self.fencing.lease_holder = None;
        }
        self.observed.lease = request;
    }

    /// Follows the helper's state.
    pub(super) async fn observe_lease(&mut self, state: &RuntimeState) {
        self.start_lease_task();
        if state.fenced {
            if matches!(self.observed.sandbox, Sandbox::Ready { .. }) {
                self.observed.sandbox = Sandbox::Lost;
                let message = if self.current.removed || self.pod().metadata.deletion_timestamp.is_some() {
                    "Killed the pod: it was moved or deleted, and its fencing lease has expired"
                } else {
                    "Killed the pod: its fencing lease expired. It restarts here with its data unless it was moved"
                };
                self.report(true, "Fenced", message).await;
            }
            return;
        }

        let Some(lease) = state.lease else { return };
        let (was_frozen, previous_freezes) =
            self.fencing.seen.unwrap_or((false, lease.freezes - u32::from(lease.frozen)));
        self.fencing.seen = Some((lease.frozen, lease.freezes));

        if lease.freezes > previous_freezes {
            self.suspend_probes();
            let message = "Froze the pod: its fencing lease expired. It resumes here unless it was moved";
            self.report(true, "Frozen", message).await;
        }
        if !lease.frozen && (was_frozen || lease.freezes > previous_freezes) {
            self.resume_probes();
            self.report(false, "Resumed", "Resumed the pod: it was not moved while it was frozen").await;
        }
    }

    /// A frozen container is not ready, and must not fail its liveness probe.
    fn suspend_probes(&mut self) {
        for tasks in self.live.values_mut() {
            tasks.probes = None;
        }
        for container in self.observed.containers.values_mut() {
            container.ready = false;
        }
    }

    fn resume_probes(&mut self) {
        for (name, container) in self.observed.containers.clone() {
            if let Stage::Running { started_ms, killing: false } = container.stage {
                self.start_probes(&name, Duration::from_millis(now_ms().saturating_sub(started_ms)));
            }
        }
    }

    async fn report(&self, warning: bool, reason: &str, message: &str) {
        if warning {
            tracing::warn!(reason, "{message}");
        } else {
            tracing::info!(reason, "{message}");
        }
        self.ctx.report_event(self.pod(), None, warning, reason, message.into()).await;
    }
}

//! Node-initiated pod termination: storage limits, node-pressure eviction and graceful shutdown.

use super::PodActor;
use crate::context::now_ms;
use crate::eviction::shutdown::{REJECTED, TERMINATED};
use crate::life::observed::Sandbox;
use crate::life::plan::{Action, EVICTED};
use crate::outcome::PodOutcome;
use crate::spec::critical::{Tier, is_static};
use crate::spec::translate::identity;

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
        if let Some(shutdown) = pressure_state.shutdown.filter(|shutdown| Tier::of(self.pod()) <= shutdown.tier) {
            let message = "Pod was terminated in response to imminent node shutdown.";
            self.disrupt(TERMINATED, message, shutdown.grace_seconds).await;
        }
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

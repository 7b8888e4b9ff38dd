//! A pod that ends because its node wants it to: it took too much, the node is short of something, or the machine goes down.

use super::Actor;
use crate::context::now_ms;
use crate::life::observed::{End, Sandbox};
use crate::life::plan::{Action, EVICTED};
use crate::pressure::shutdown::{REJECTED, TERMINATED};
use crate::spec::critical::{is_critical, is_static};
use crate::spec::translate::identity;

impl Actor {
    /// Ends the pod as Failed; false for one that ends already.
    pub(super) async fn fail(&mut self, reason: &str, message: String) -> bool {
        let goes_on = self.observed.end.is_none() && self.pod().metadata.deletion_timestamp.is_none();
        if goes_on {
            self.act(Action::End(End { failed: true, reason: reason.into(), message }), now_ms()).await;
        }
        goes_on
    }

    /// Ends the pod if it is this one's turn to go, or hurries its end.
    pub(super) async fn make_way(&mut self) {
        let strain = self.strain.borrow_and_update().clone();
        if let Some(eviction) = strain.evicted.filter(|eviction| eviction.uid == identity(self.pod()).uid) {
            self.disrupt(EVICTED, &eviction.message, eviction.grace_seconds).await;
        }
        if let Some(shutdown) = strain.shutdown.filter(|shutdown| shutdown.with_critical || !is_critical(self.pod())) {
            let message = "Pod was terminated in response to imminent node shutdown.";
            self.disrupt(TERMINATED, message, shutdown.grace_seconds).await;
        }
    }

    async fn disrupt(&mut self, reason: &str, message: &str, grace_seconds: u64) {
        if self.fail(reason, message.into()).await {
            self.observed.disruption = Some(message.into());
        }
        let most = self.observed.grace_seconds_max.get_or_insert(grace_seconds);
        *most = grace_seconds.min(*most);
    }

    /// How a new pod ends while the machine goes down.
    pub(super) fn comes_too_late(&self) -> Option<End> {
        let message = "Pod was rejected as the node is shutting down.";
        self.strain.borrow().shutdown.map(|_| End { failed: true, reason: REJECTED.into(), message: message.into() })
    }

    /// Nobody makes another in the place of a static pod: it begins again with its node.
    pub(super) fn outlive_shutdown(&mut self) {
        let by_shutdown =
            self.observed.end.as_ref().is_some_and(|end| [TERMINATED, REJECTED].contains(&end.reason.as_str()));
        if by_shutdown && is_static(self.pod()) {
            (self.observed.end, self.observed.disruption, self.observed.grace_seconds_max) = (None, None, None);
            if self.observed.sandbox == Sandbox::None {
                self.start_over(now_ms());
            }
        }
    }
}

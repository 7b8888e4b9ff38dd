//! Admits or rejects a pod before anything is created for it.

use std::time::Duration;

use super::Actor;
use crate::context::now_ms;
use crate::life::fit::{Footprint, Offer, needs_node};
use crate::life::observed::End;
use crate::life::plan::Action;
use crate::spec::{admit, huge_pages};

/// How long the Node object is waited for.
const NODE_WAIT_MAX: Duration = Duration::from_secs(3);
/// A pod that does not fit is checked again after this time: the scheduler may have seen another pod shrink before that pod's task did.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

impl Actor {
    /// A pod of which nothing has run yet may be rejected altogether.
    pub(super) async fn admit(&mut self) {
        if self.made.is_some() || self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some() {
            return;
        }
        let host = admit::Host::read();
        let pressure = self.strain.borrow().pressure;
        let refusal = admit::refusal(self.pod(), &self.ctx.config.allowed_unsafe_sysctls, host);
        // Only its status may say that it has run, and that must not bypass the checks above.
        if refusal.is_none() && !self.observed.containers.is_empty() {
            return;
        }
        let refusal = refusal.or_else(|| huge_pages::refusal(self.pod(), self.ctx.deps.runtime.huge_pages()));
        let mut refusal = refusal.or_else(|| self.comes_too_late()).or_else(|| pressure.refusal(self.pod()));
        // A pod that has been given resources was admitted by an earlier agent.
        if refusal.is_none() && self.observed.given.is_empty() && self.misfit().await.is_some() {
            tokio::time::sleep(RECHECK_AFTER).await;
            refusal = self.misfit().await;
        }
        if let Some(end) = refusal {
            self.act(Action::End(end), now_ms()).await;
            return;
        }
        for ignored in admit::ignored(self.pod(), host) {
            self.event(None, true, "IgnoredField", ignored.into()).await;
        }
    }

    /// Takes the pod's place on the node, or returns why it has none.
    async fn misfit(&self) -> Option<End> {
        let mut node = None;
        if needs_node(self.pod(), &Footprint::of(self.pod())) {
            let read = tokio::time::timeout(NODE_WAIT_MAX, self.ctx.deps.node.node()).await;
            let read = read.unwrap_or_else(|late| Err(late.to_string().into()));
            node = read.inspect_err(|why| tracing::warn!("admitting a pod without the node's labels: {why}")).ok();
        }
        // A pod waits for a device plugin's resources instead: the plugin may only be restarting.
        if let Some(allocatable) = node.as_mut().and_then(|node| node.status.as_mut()?.allocatable.as_mut()) {
            let offers = self.ctx.deps.devices.offers();
            allocatable.retain(|name, _| !offers.borrow().contains_key(name));
        }
        let offer =
            Offer { capacity: self.ctx.config.capacity, max_pods: self.ctx.config.max_pods, node: node.as_ref() };
        self.occupant.admit(self.pod(), &offer, &self.ctx.now())
    }
}

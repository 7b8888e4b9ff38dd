//! Admits or rejects a pod before anything is created for it.

use super::PodActor;
use crate::context::now_ms;
use crate::huge_pages;
use crate::life::fit::{Footprint, NodeAllocatable, needs_node};
use crate::life::plan::Action;
use crate::outcome::PodOutcome;
use crate::spec::admit;
use std::time::Duration;

/// Timeout for reading the Node object.
const NODE_WAIT_MAX: Duration = Duration::from_secs(3);
/// A pod that does not fit is checked again after this time: the scheduler may have seen another pod shrink before that
/// pod's task did.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

impl PodActor {
    /// Runs admission. A pod that has not started yet can be rejected.
    pub(super) async fn admit(&mut self) {
        if self.sandbox.is_some() || self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some() {
            return;
        }

        let host = admit::HostSecurity::read();
        let pressure = self.pressure_state.borrow().pressure;
        let rejection = admit::rejection(self.pod(), &self.ctx.config.allowed_unsafe_sysctls, host);
        // Evidence of an earlier run may come only from its status, which must not bypass the checks above.
        if rejection.is_none() && !self.observed.containers.is_empty() {
            tracing::debug!("admitted the pod: it has run on this node before");
            return;
        }

        let rejection = rejection.or_else(|| huge_pages::rejection(self.pod(), self.ctx.deps.runtime.huge_pages()));
        let mut rejection = rejection
            .or_else(|| self.shutdown_rejection())
            .or_else(|| pressure.rejection(self.pod(), &self.ctx.config.pressure));
        // A pod with allocated resources was admitted by an earlier agent.
        if rejection.is_none() && self.observed.given.is_empty() {
            rejection = self.reserve_or_reject().await;
            if rejection.is_some() {
                tokio::time::sleep(RECHECK_AFTER).await;
                rejection = self.reserve_or_reject().await;
            }
        }
        if let Some(outcome) = rejection {
            self.act(Action::End(outcome), now_ms()).await;
            return;
        }

        tracing::debug!("admitted the pod: it fits this node, which allows its settings");
        for ignored in admit::ignored(self.pod(), host) {
            self.event(None, true, "IgnoredField", ignored.into()).await;
        }
    }

    /// Reserves the pod's resources on the node, or returns the rejection.
    async fn reserve_or_reject(&self) -> Option<PodOutcome> {
        let mut node = None;
        if needs_node(self.pod(), &Footprint::of(self.pod())) {
            let read = tokio::time::timeout(NODE_WAIT_MAX, self.ctx.deps.node.node()).await;
            let read = read.unwrap_or_else(|elapsed| Err(crate::traits::NodeError::ReadNode(elapsed.to_string())));
            node = read.inspect_err(|error| tracing::warn!("admitting a pod without the node's labels: {error}")).ok();
        }

        // A pod waits for a device plugin's resources instead: the plugin may only be restarting.
        if let Some(allocatable) = node.as_mut().and_then(|node| node.status.as_mut()?.allocatable.as_mut()) {
            let offers = self.ctx.deps.devices.offers();
            allocatable.retain(|name, _| !offers.borrow().contains_key(name));
        }

        let node_allocatable = NodeAllocatable {
            capacity: self.ctx.config.capacity,
            max_pods: self.ctx.config.max_pods,
            node: node.as_ref(),
        };
        self.occupant.admit(self.pod(), &node_allocatable, &self.ctx.now())
    }
}

//! A DaemonSet's pods on one node, and which of them to retain.

use super::DaemonState;
use super::eligibility::Eligibility;
use crate::action::{Context, Plan};
use crate::parent::delete;
use crate::{backoff, pods};
use skiff_types::bug;
use skiff_view::Pod;
use std::sync::Arc;

/// One node with the DaemonSet's pods on it.
pub struct NodeSlot<'a> {
    pub node: &'a str,
    pub eligibility: Eligibility,
    /// All pods, oldest first.
    pub pods: Vec<Arc<Pod>>,
    /// The oldest active pod of the current template, and of any other template.
    pub new: Option<Arc<Pod>>,
    pub old: Option<Arc<Pod>>,
}

impl<'a> NodeSlot<'a> {
    pub fn new(node: &'a str, eligibility: Eligibility, mut pods: Vec<Arc<Pod>>, hash: &str) -> NodeSlot<'a> {
        pods.sort_by_key(|pod| (pod.created, pod.identity.key.name.clone()));
        let mut running = pods.iter().filter(|pod| pods::is_active(pod));
        let is_new = |pod: &&Arc<Pod>| pod.labels.get(super::HASH).is_some_and(|label| label == hash);
        let new = running.clone().find(is_new).cloned();
        let old = running.find(|pod| !is_new(pod)).cloned();
        NodeSlot { node, eligibility, pods, new, old }
    }
}

impl DaemonState<'_> {
    /// Reconciles a node's pods, ignoring template changes. Returns true if it created one.
    pub fn sync_node(&self, context: &Context<'_>, slot: &NodeSlot<'_>, plan: &mut Plan) -> bool {
        if slot.eligibility == Eligibility::Ineligible {
            for pod in slot.pods.iter().filter(|pod| !pod.is_deleting()) {
                self.parent.delete(pod, plan);
            }
            return false;
        }
        self.delete_surplus(context, slot, plan);

        let terminated: Vec<_> = slot.pods.iter().filter(|pod| pod.is_finished() && !pod.is_deleting()).collect();
        let Some(last_terminated) = terminated.last() else {
            // A terminating predecessor may still hold the node's ports and files.
            let is_empty = slot.pods.is_empty() || bug!("daemons_overlap") && slot.new.is_none() && slot.old.is_none();
            let should_create = is_empty && slot.eligibility == Eligibility::Eligible;
            if should_create {
                self.create(slot.node, 0, plan);
            }
            return should_create;
        };

        if let Some(retry_at) = backoff::waits_until(last_terminated, context.now) {
            plan.requeue_at(retry_at);
            return false;
        }

        for pod in &terminated {
            plan.push(delete(pod));
            let (outcome, reason) = match &*pod.phase {
                "Succeeded" => ("succeeded", "SucceededDaemonPod"),
                _ => ("failed", "FailedDaemonPod"),
            };
            let message =
                format!("Found {outcome} daemon pod {} on node {}, will try to delete it", pod.identity.key, slot.node);
            plan.push(self.parent.warning(reason, message));
        }

        let should_create = slot.eligibility == Eligibility::Eligible && terminated.len() == slot.pods.len();
        if should_create {
            self.create(slot.node, backoff::failures(last_terminated, context.now), plan);
        }
        should_create
    }

    /// Deletes surplus active pods. One stays, or during a surge one old and one new.
    fn delete_surplus(&self, context: &Context<'_>, slot: &NodeSlot<'_>, plan: &mut Plan) {
        let (surge, _) = self.bounds();
        let should_keep = |pod: &Arc<Pod>| {
            let is_same_pod = |other: &Option<Arc<Pod>>| other.as_ref().is_some_and(|other| Arc::ptr_eq(other, pod));
            match (&slot.new, &slot.old) {
                (Some(new), Some(old)) if surge > 0 => {
                    let is_superseded = !old.is_ready() || self.is_available(context, new);
                    is_same_pod(&slot.new) || is_same_pod(&slot.old) && !is_superseded
                }
                (Some(new), Some(old)) => {
                    let oldest = if (new.created, &new.identity.key.name) < (old.created, &old.identity.key.name) {
                        new
                    } else {
                        old
                    };
                    Arc::ptr_eq(oldest, pod)
                }
                _ => is_same_pod(&slot.new) || is_same_pod(&slot.old),
            }
        };

        let running = slot.pods.iter().filter(|pod| pods::is_active(pod));
        for pod in running.filter(|pod| !should_keep(pod)) {
            self.parent.delete(pod, plan);
        }
    }

    /// Whether the pod has been ready for `minReadySeconds`.
    pub fn is_available(&self, context: &Context<'_>, pod: &Pod) -> bool {
        pods::availability(context, pod, self.spec.min_ready_seconds.unwrap_or(0)).is_ok()
    }
}

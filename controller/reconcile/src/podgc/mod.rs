//! Pod garbage collector: force-deletes pods whose node is deleted or out of service and terminating pods that were
//! never scheduled, deletes the replicas that a shutdown left behind, and clears stale disruption conditions.
//!
//! Source of the rules: kube-controller-manager's pod garbage collector; Kubernetes documentation, "Non-graceful node
//! shutdown handling".

mod finished;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::nodes::is_ready;
use crate::{Controller, Reads, pods};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::LAPSED_MS;
use skiff_view::{Change, Key, Lease, Pod, View};

pub(crate) use finished::FinishedPods;

pub(crate) struct OrphanedPods;

/// The taint with which an operator declares a node dead.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Grace period for a pod whose Node does not exist, because its agent may be about to register.
const ORPHAN_GRACE: SignedDuration = SignedDuration::from_secs(10);

/// A machine whose Node is deleted gets no new fencing lease, so its last one expires within this time. The extra
/// second covers the resolution of condition timestamps.
const LEASE_EXPIRY: SignedDuration = SignedDuration::from_millis(LAPSED_MS as i64 + 1000);

/// If no deletion follows a `DisruptionTarget` condition within this time, it was rejected.
const DISRUPTION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// The API server removes an unscheduled pod right after it marks it. Timestamps have whole seconds.
const DELETION_TIME: SignedDuration = SignedDuration::from_secs(2);

/// The disruption reason for a pod whose Node is gone.
const NO_NODE: &str = "DeletionByPodGC";

/// The reason that precedes [`NO_NODE`] on a fenced pod. Either one keeps a Node that joins again from getting a lease,
/// so the time of the second is after the last lease, however long each write took.
const LEASE_WITHHELD: &str = "NodeDeleted";

impl Controller for OrphanedPods {
    fn name(&self) -> &'static str {
        "pods"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "pods"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "pods" if !change.gone => vec![change.key.clone()],
            "nodes" if view.nodes.get(&change.key).is_none_or(|node| is_out_of_service(node)) => {
                let is_forgotten = change.gone && skiff_types::bug!("pods_outlive_their_node");
                let on_node = view.pods_on(&change.key.name).map(|(key, _)| key.clone());
                on_node.filter(|_| !is_forgotten).collect()
            }
            "nodes" => {
                let marked = view
                    .pods_on(&change.key.name)
                    .filter(|(_, pod)| is_marked_orphaned(pod) || is_left_by_shutdown(pod));
                marked.map(|(key, _)| key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(pod) = context.view.pods.get(key) else { return plan };

        let node = pod.node.as_deref().map(|name| context.view.nodes.get(&Key::new("", name)));
        match node {
            None if pod.is_deleting() && pod.identity.finalizers.is_empty() => {
                collect_unscheduled(context, key, pod, &mut plan)
            }
            Some(None) => collect_orphan(context, key, pod, &mut plan),
            Some(Some(node)) if pod.is_deleting() && is_out_of_service(node) => fail_and_delete(key, pod, &mut plan),
            // Until the node is back, the pod shows why its replica has moved.
            Some(Some(node)) if is_left_by_shutdown(pod) && is_ready(node) => plan.push(force_delete(key, pod)),
            // The node has joined again. It gets a lease once the mark is gone, and another deletion starts a new wait.
            Some(Some(_)) if is_marked_orphaned(pod) && !pod.is_finished() => {
                plan.push(pods::clear_disrupted(pod, context.now))
            }
            _ => clear_stale_disruption(context, pod, &mut plan),
        }

        plan
    }
}

/// Whether the node has the out-of-service taint and is not Ready, or is suspected.
fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    let is_down = !is_ready(node) || skiff_failover::suspicion::is_suspected(node);
    is_down && taints.into_iter().flatten().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// Finishes a deletion that a server began before it crashed, and that no node will finish.
fn collect_unscheduled(context: &Context<'_>, key: &Key, pod: &Pod, plan: &mut Plan) {
    let is_recent = |deleted_at: &Timestamp| context.now.duration_since(*deleted_at).abs() < DELETION_TIME;
    match pod.deleted.filter(is_recent) {
        Some(deleted_at) => plan.requeue_at(after(deleted_at, DELETION_TIME)),
        None => plan.push(force_delete(key, pod)),
    }
}

/// Other controllers delete or count their own finished pods, and a pod without one is the only record of itself.
fn is_left_by_shutdown(pod: &Pod) -> bool {
    let is_replica =
        pod.identity.controller().is_some_and(|owner| matches!(&*owner.kind, "ReplicaSet" | "ReplicationController"));
    is_replica && !pod.is_deleting() && pod.end.as_ref().is_some_and(|end| end.is_by_shutdown)
}

fn is_marked_orphaned(pod: &Pod) -> bool {
    pod.disrupted
        .as_ref()
        .is_some_and(|disruption| matches!(disruption.reason.as_deref(), Some(NO_NODE | LEASE_WITHHELD)))
}

fn is_fenced(view: &View, pod: &Pod) -> bool {
    view.runs_once(pod) || pod.lease != Lease::None
}

/// Whether a fenced pod of an earlier Node of this name may be about to be replaced. The node gets no lease meanwhile.
pub fn has_orphaned_pods(view: &View, node: &Node) -> bool {
    let joined_at = node.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let predates_node = |pod: &Pod| joined_at.is_none_or(|joined_at| pod.created <= Some(joined_at));

    view.pods_on(node.metadata.name.as_deref().unwrap_or_default())
        .any(|(_, pod)| is_marked_orphaned(pod) && !pod.is_finished() && predates_node(pod) && is_fenced(view, pod))
}

/// Handles a pod whose Node is gone.
fn collect_orphan(context: &Context<'_>, key: &Key, pod: &Pod, plan: &mut Plan) {
    let created = pod.created.unwrap_or(context.now);
    if context.now < after(created, ORPHAN_GRACE) {
        return plan.requeue_at(after(created, ORPHAN_GRACE));
    }
    if pod.is_finished() {
        return plan.push(force_delete(key, pod));
    }

    let is_fenced = is_fenced(context.view, pod);
    if is_fenced && !is_marked_orphaned(pod) {
        return plan.push(pods::mark_disrupted(pod, context.now, LEASE_WITHHELD, "The node gets no new fencing lease"));
    }

    let condition = pod.disrupted.as_ref().filter(|disruption| disruption.reason.as_deref() == Some(NO_NODE));
    if condition.is_none() {
        plan.push(pods::mark_disrupted(pod, context.now, NO_NODE, "PodGC: node no longer exists"));
    }

    // The machine may be healthy and run the pod until its fencing lease expires.
    let expires_at = after(condition.and_then(|disruption| disruption.since).unwrap_or(context.now), LEASE_EXPIRY);
    if is_fenced && context.now < expires_at {
        return plan.requeue_at(expires_at);
    }
    fail_and_delete(key, pod, plan);
}

/// Marks a pod as Failed and force-deletes it.
fn fail_and_delete(key: &Key, pod: &Pod, plan: &mut Plan) {
    if !pod.is_finished() {
        plan.push(pods::mark_failed(key, pod));
    }
    plan.push(force_delete(key, pod));
}

/// Clears a `DisruptionTarget` condition whose deletion never came. Terminations by the node may take longer and are
/// skipped.
fn clear_stale_disruption(context: &Context<'_>, pod: &Pod, plan: &mut Plan) {
    let condition =
        pod.disrupted.as_ref().filter(|disruption| disruption.reason.as_deref() != Some("TerminationByKubelet"));
    let Some(condition) = condition.filter(|_| pods::is_active(pod)) else { return };
    let expires_at = condition.since.map_or(context.now, |since| after(since, DISRUPTION_TIMEOUT));
    if expires_at > context.now {
        plan.requeue_at(expires_at);
    } else {
        plan.push(pods::clear_disrupted(pod, context.now));
    }
}

/// Deletes with no grace period, because no node will confirm the termination.
fn force_delete(key: &Key, pod: &Pod) -> Action {
    Action::Delete {
        resource: pods::resource(),
        key: key.clone(),
        uid: pod.identity.uid.clone(),
        resource_version: None,
        propagation: None,
        grace_seconds: Some(0),
    }
}

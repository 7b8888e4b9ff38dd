//! Pods that nobody else brings to their end: their node is gone from the API, or said to be dead, or there never was one; and those that were told to end and did not.
//!
//! Source of the rules: kube-controller-manager's pod garbage collector; Kubernetes documentation, "Non-graceful node shutdown handling".

mod finished;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::nodes::is_ready;
use crate::{Controller, Reads, pods};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Node;
use skiff_api::fencing::LAPSED_MS;
use skiff_view::{Change, Key, Lease, Pod, View};

pub(crate) use finished::FinishedPods;

pub(crate) struct OrphanedPods;

/// The taint by which somebody says that a node is dead.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// How long a pod may wait for a node that is not in the API: its agent may just be about to register.
const ORPHAN_GRACE: SignedDuration = SignedDuration::from_secs(10);

/// A machine whose Node is gone gets no new leave for what must not run twice. The last it had is over so long after that; a condition's time has no parts of seconds.
const LEAVE: SignedDuration = SignedDuration::from_millis(LAPSED_MS as i64 + 1000);

/// How long the deletion may take that a pod was told of; then it was refused.
const TOLD_FOR: SignedDuration = SignedDuration::from_mins(2);

/// Why a pod ends whose Node is gone.
const NO_NODE: &str = "DeletionByPodGC";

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
                let forgotten = change.gone && skiff_api::bug!("pods_outlive_their_node");
                let there = view.pods_on(&change.key.name).map(|(k, _)| k.clone());
                there.filter(|_| !forgotten).collect()
            }
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(pod) = c.view.pods.get(key) else { return plan };
        let node = pod.node.as_deref().map(|name| c.view.nodes.get(&Key::new("", name)));
        match node {
            // Marked, and its server died before it was gone: there is no node that ends it.
            None if pod.is_deleting() && pod.identity.finalizers.is_empty() => plan.push(end(key, pod)),
            Some(None) => orphaned(c, key, pod, &mut plan),
            Some(Some(node)) if pod.is_deleting() && is_out_of_service(node) => finish(key, pod, &mut plan),
            _ => spare(c, pod, &mut plan),
        }
        plan
    }
}

/// Whether somebody said that a node is dead, and it does not say otherwise.
fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    !is_ready(node) && taints.into_iter().flatten().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// A pod whose Node is gone.
fn orphaned(c: &Context<'_>, key: &Key, pod: &Pod, plan: &mut Plan) {
    let made = pod.created.unwrap_or(c.now);
    if c.now < after(made, ORPHAN_GRACE) {
        return plan.again(after(made, ORPHAN_GRACE));
    }
    if pod.is_finished() {
        return plan.push(end(key, pod));
    }
    let told = pod.disrupted.as_ref().filter(|why| why.reason.as_deref() == Some(NO_NODE));
    if told.is_none() {
        plan.push(pods::disrupted(pod, c.now, NO_NODE, "PodGC: node no longer exists"));
    }
    // The machine may be well, and go on with it for as long as it has leave.
    if c.view.runs_once(pod) || pod.lease != Lease::None {
        let over = after(told.and_then(|why| why.since).unwrap_or(c.now), LEAVE);
        if c.now < over {
            return plan.again(over);
        }
    }
    finish(key, pod, plan);
}

/// Says that a pod has ended, and removes it.
fn finish(key: &Key, pod: &Pod, plan: &mut Plan) {
    if !pod.is_finished() {
        plan.push(pods::failed(key, pod));
    }
    plan.push(end(key, pod));
}

/// Takes back what a pod was told of a deletion that did not come. What its node does may take longer.
fn spare(c: &Context<'_>, pod: &Pod, plan: &mut Plan) {
    let told = pod.disrupted.as_ref().filter(|why| why.reason.as_deref() != Some("TerminationByKubelet"));
    let Some(told) = told.filter(|_| pods::is_active(pod)) else { return };
    let until = told.since.map_or(c.now, |since| after(since, TOLD_FOR));
    match until > c.now {
        true => plan.again(until),
        false => plan.push(pods::spared(pod, c.now)),
    }
}

/// Nobody is there to end it in its time.
fn end(key: &Key, pod: &Pod) -> Action {
    Action::Delete {
        resource: pods::resource(),
        key: key.clone(),
        uid: pod.identity.uid.clone(),
        resource_version: None,
        propagation: None,
        grace_seconds: Some(0),
    }
}

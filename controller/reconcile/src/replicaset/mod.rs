//! ReplicaSet and ReplicationController controllers: create and delete pods in batches to match the spec, and update
//! the status counts.

mod handover;
mod members;
mod names;
mod probation;
mod rank;
mod replication_controller;
mod spares;
mod status;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan, value};
use crate::owned::matches;
use crate::parent::{BURST, Parent, Workload, create_burst};
use crate::{Controller, Reads, backoff, pods, replacement, replica_failure};
use handover::MOVE_STARTED;
use k8s_openapi::api::apps::v1::ReplicaSet;
use members::{ReplicaSetState, SETS};
pub(crate) use rank::rank;
use rank::related_per_node;
pub(crate) use replication_controller::ReplicationControllers;
use skiff_types::bug;
use skiff_view::{Change, Key, Pod, Resource, View};
use spares::Replica;
use status::status;
use std::sync::Arc;

pub(crate) struct ReplicaSets;

impl Controller for ReplicaSets {
    fn name(&self) -> &'static str {
        "replicaset"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("apps", "replicasets"), ("", "pods"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == SETS.plural {
            return vec![change.key.clone()];
        }
        if change.resource.plural == "nodes" {
            return owners_on_lost_node(view, &change.key, &SETS);
        }
        SETS.affected_keys(view, change, |labels| {
            let sets = view.replica_sets.namespace(&change.key.namespace);
            sets.filter(|(_, set)| matches(&set.selector, Some(labels))).map(|(key, _)| key.clone()).collect()
        })
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.replica_sets.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let Some(cached) = context.view.replica_sets.get(key) else { return Plan::default() };
        let set = cached.packed.read();
        let with_status = |status| value(&ReplicaSet { status: Some(status), ..set.clone() });
        let parent = Parent { workload: &SETS, meta: &set.metadata };
        ReplicaSetState { parent, set: &set, selector: &cached.selector, with_status: &with_status }.plan(context)
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        is_for_missing_pod(rejected)
    }

    /// Pod creation was rejected, for example by a quota, Pod Security or a missing ServiceAccount.
    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(set) = context.view.replica_sets.get(key).map(|set| set.packed.read()) else { return Vec::new() };
        let parent = Parent { workload: &SETS, meta: &set.metadata };
        replica_failure::report(parent, &set, context.now, cause)
    }
}

pub fn resource() -> Resource {
    SETS.resource()
}

/// The rejected spare of a move is only an event, because the set lacks no pod.
fn is_for_missing_pod(action: &Action) -> bool {
    matches!(action, Action::Create { announce, .. } if announce.as_ref().is_none_or(|note| note.reason != MOVE_STARTED))
}

/// If the node is lost, the sets of one kind that have pods on it.
fn owners_on_lost_node(view: &View, node: &Key, workload: &Workload) -> Vec<Key> {
    if !view.nodes.get(node).is_some_and(|node| spares::is_marked_lost(node)) {
        return Vec::new();
    }
    let owner = |(key, pod): (&Key, &Arc<Pod>)| {
        let owner = pod.identity.controller().filter(|owner| owner.kind == workload.kind)?;
        Some(Key::new(&key.namespace, &owner.name))
    };
    view.pods_on(&node.name).filter_map(owner).collect()
}

impl ReplicaSetState<'_> {
    fn plan(&self, context: &Context<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(spec) = &self.set.spec else { return plan };

        let claimed = self.parent.claim(context.view, |pod| matches(self.selector, Some(&pod.labels)), &mut plan);
        let terminating = claimed.iter().filter(|pod| pod.is_deleting() && !pod.is_finished()).count();
        let terminated: Vec<_> =
            claimed.iter().filter(|pod| pod.is_finished() && !pod.is_deleting()).cloned().collect();
        let stopping = handover::still_stopping(context, &claimed, &mut plan);
        let is_counted = |pod: &Pod| pods::is_active(pod) || bug!("finished_pods_count") && !pod.is_deleting();
        let mut replicas = Replica::group(claimed.into_iter().filter(|pod| is_counted(pod)).collect());
        let active: Vec<_> = replicas.iter().map(|replica| replica.serving().clone()).collect();

        if !self.parent.is_deleting() {
            let desired = spec.replicas.unwrap_or(1).max(0) as usize;
            if active.len() < desired && !(bug!("last_pod_not_made") && active.len() + 1 == desired) {
                let missing = (desired - active.len()).saturating_sub(stopping);
                self.create(context, missing, (&terminated, &active), &mut plan);
                replacement::replace_moved(context, self.parent, &mut plan);
            } else {
                self.remove(context.view, &mut replicas, active.len().saturating_sub(desired), &mut plan);
            }
            for replica in &replicas {
                self.plan_spares(context, replica, &terminated, &mut plan);
            }
        }

        status(context, self, &active, terminating, &mut plan);
        plan
    }

    /// Creates the missing pods, except in slots that are in backoff.
    fn create(
        &self,
        context: &Context<'_>,
        missing: usize,
        (terminated, active): (&[Arc<Pod>], &[Arc<Pod>]),
        plan: &mut Plan,
    ) {
        let Some(template) = self.set.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return };
        let retry_times: Vec<_> = terminated.iter().filter_map(|pod| backoff::waits_until(pod, context.now)).collect();
        for retry_at in &retry_times {
            plan.requeue_at(*retry_at);
        }

        let mut failures = backoff::open(terminated, active, context.now).into_iter();
        let base_pod = names::pod(context.view, self.parent, template);
        for _ in 0..missing.saturating_sub(retry_times.len()).min(create_burst(template)) {
            let mut pod = base_pod.clone();
            backoff::annotate(&mut pod, failures.next().unwrap_or(0));
            self.parent.create(pod, plan);
        }
    }

    /// Deletes the lowest-ranked replicas and removes them from the list.
    fn remove(&self, view: &View, replicas: &mut Vec<Replica>, count: usize, plan: &mut Plan) {
        if count == 0 {
            return;
        }

        let pods_per_node = related_per_node(view, self.set);
        replicas.sort_by_cached_key(|replica| rank(replica.serving(), &pods_per_node));
        for pod in replicas.drain(..count).take(BURST).flat_map(|replica| replica.0) {
            self.parent.delete(&pod, plan);
        }
    }
}

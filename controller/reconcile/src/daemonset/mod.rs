//! DaemonSet controller: runs one pod on each eligible node.
//!
//! Source of the rules: Kubernetes documentation, "DaemonSet" and "Perform a Rolling Update on a DaemonSet".

mod eligibility;
mod node_slot;
mod pod;
mod rolling;
mod status;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::owned::{self, matches};
use crate::parent::{Parent, Workload, create_burst};
use crate::revisions::Revisions;
use crate::{Controller, Reads, replica_failure};
use eligibility::NodeConstraints;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use node_slot::NodeSlot;
use skiff_view::{Change, Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) struct DaemonSets;

const DAEMONS: Workload = Workload { group: "apps", plural: "daemonsets", kind: "DaemonSet" };

/// The label with the template hash, on a revision and its pods.
const HASH: &str = "controller-revision-hash";

impl Controller for DaemonSets {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("apps", "daemonsets"), ("apps", "controllerrevisions"), ("", "pods"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "daemonsets" => vec![change.key.clone()],
            "nodes" => self.all(view),
            _ => DAEMONS.affected_keys(view, change, |labels| {
                let sets = view.daemon_sets.namespace(&change.key.namespace);
                let selects_pod = |set: &DaemonSet| {
                    set.spec.as_ref().is_some_and(|spec| matches(&owned::selector(&spec.selector), Some(labels)))
                };
                sets.filter(|(_, set)| selects_pod(set)).map(|(key, _)| key.clone()).collect()
            }),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.daemon_sets.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = context.view.daemon_sets.get(key) else { return plan };
        let Some(spec) = &set.spec else { return plan };
        let parent = Parent { workload: &DAEMONS, meta: &set.metadata };

        let selector = owned::selector(&spec.selector);
        let pods = parent.claim(context.view, |pod| matches(&selector, Some(&pod.labels)), &mut plan);
        if parent.is_deleting() {
            return plan;
        }

        let mut revisions = Revisions::read(context.view, parent, &selector, &mut plan);
        let current_revision = revisions.ensure_current(context.view, &spec.template, HASH, &mut plan);
        let (current_revision, rollback) = revisions.after_rollback(current_revision);
        let target_spec =
            rollback.as_ref().map(|_| DaemonSetSpec { template: current_revision.template(), ..spec.clone() });
        let spec = target_spec.as_ref().unwrap_or(spec);

        let in_use: BTreeSet<_> = pods
            .iter()
            .filter_map(|pod| pod.labels.get(HASH))
            .map(|hash| format!("{}-{hash}", parent.name()))
            .collect();
        let failed = rollback.as_ref().map(|rollback| &*rollback.failed);
        let in_use = in_use.iter().map(String::as_str).chain([&*current_revision.name]).chain(failed).collect();
        revisions.prune(context.view, &in_use, spec.revision_history_limit, &mut plan);

        let state = DaemonState::gather(context, parent, set, spec, current_revision.hash(), &pods);
        state.sync_nodes(context, &mut plan);
        state.roll(context, &mut plan);
        status::status(context, &state, rollback.as_ref(), &mut plan);
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Create { .. })
    }

    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(set) = context.view.daemon_sets.get(key) else { return Vec::new() };
        replica_failure::report(Parent { workload: &DAEMONS, meta: &set.metadata }, &**set, context.now, cause)
    }
}

/// A DaemonSet with its pods grouped by node.
struct DaemonState<'a> {
    parent: Parent<'a>,
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    /// The hash of the current template.
    hash: String,
    slots: Vec<NodeSlot<'a>>,
    /// Pods assigned to nodes that do not exist.
    pods_without_node: Vec<Arc<Pod>>,
}

impl<'a> DaemonState<'a> {
    fn gather(
        context: &Context<'a>,
        parent: Parent<'a>,
        set: &'a DaemonSet,
        spec: &'a DaemonSetSpec,
        hash: &str,
        pods: &[Arc<Pod>],
    ) -> Self {
        let constraints = NodeConstraints::of(&spec.template);
        let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in pods {
            by_node.entry(eligibility::node_of(pod).unwrap_or_default()).or_default().push(pod.clone());
        }

        let slots = context.view.nodes.iter().map(|(key, node)| {
            NodeSlot::new(&key.name, constraints.eligibility(node), by_node.remove(&key.name).unwrap_or_default(), hash)
        });
        let slots = slots.collect();
        let pods_without_node = by_node.into_values().flatten().collect();
        DaemonState { parent, set, spec, hash: hash.to_owned(), slots, pods_without_node }
    }

    /// Creates missing pods on eligible nodes and deletes pods from ineligible ones.
    fn sync_nodes(&self, context: &Context<'_>, plan: &mut Plan) {
        let mut budget = create_burst(&self.spec.template);
        for slot in &self.slots {
            if budget == 0 {
                return;
            }
            let has_created = self.sync_node(context, slot, plan);
            budget -= usize::from(has_created);
        }

        // Pods bound to a missing node are left to pod GC, because the node may be about to register.
        for pod in self.pods_without_node.iter().filter(|pod| pod.node.is_none() && !pod.is_deleting()) {
            self.parent.delete(pod, plan);
        }
    }
}

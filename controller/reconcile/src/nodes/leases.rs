//! The fencing controller: requests a lease that enforces at-most-once execution for each pod whose failover policy is
//! `fence`, and withdraws it when the policy changes (`skiff_failover::fencing`).

use crate::action::{Action, Context, Plan};
use crate::failover::{Policy, namespace_annotation, policy};
use crate::{Controller, Reads, pods};
use skiff_failover::fencing::{FAILOVER, Failover, LEASE, SPARE};
use skiff_json::json;
use skiff_view::{Change, Key, Lease, Pod, View};

pub(crate) struct Leases;

impl Controller for Leases {
    fn name(&self) -> &'static str {
        "fencing"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "pods"), ("", "namespaces"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "pods" => change.nodes[1].iter().map(|_| change.key.clone()).collect(),
            "namespaces" => view.pods.namespace(&change.key.name).map(|(key, _)| key.clone()).collect(),
            // Nodes change all the time, and only in a small cluster does one of them decide whether a pod could move.
            // The periodic resync covers the rest.
            _ if view.nodes.len() <= SMALL_CLUSTER => self.all(view),
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.iter().filter(|(_, pod)| pod.node.is_some()).map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(pod) = context.view.pods.get(key).filter(|pod| pod.node.is_some() && pods::is_active(pod)) else {
            return plan;
        };
        let policy = policy(context.view, context.settings.stateful_failover, pod);
        warn_of_ignored_policy(context.view, pod, &policy, &mut plan);

        let wants_lease = policy == Policy::Fence;
        if wants_lease != (pod.lease != Lease::None) {
            // No two requests for a pod have the same resourceVersion.
            let request = wants_lease.then_some(&pod.identity.resource_version);
            let patch = json!({"metadata": {"annotations": {LEASE: request}}});
            plan.push(Action::Change { object: pod.identity.clone(), patch });
        }
        plan
    }
}

/// In clusters up to this size, every node change enqueues all pods.
const SMALL_CLUSTER: usize = 16;

fn warn_of_ignored_policy(view: &View, pod: &Pod, policy: &Policy, plan: &mut Plan) {
    for (owner, value) in [("pod", pod.failover.as_deref()), ("namespace", namespace_annotation(view, pod))] {
        let problem = match value {
            Some(SPARE) if owner == "pod" => {
                (*policy != Policy::Spare).then(|| "only a replica that may run twice gets a spare".to_owned())
            }
            value => value.and_then(|text| text.parse::<Failover>().err()).map(|error| error.to_string()),
        };

        if let Some(problem) = problem {
            let message = format!("The annotation {FAILOVER} of the {owner} is ignored: {problem}");
            plan.actions.extend(pods::event(pod, true, "InvalidFailoverPolicy", message).once(view));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, object, owned_by};
    use skiff_json::Value;

    #[test]
    fn the_lease_request_follows_the_policy() {
        let check = |nodes: &[&str], annotations: Value, expected: &[&str]| {
            let metadata =
                json!({"annotations": annotations, "ownerReferences": owned_by("apps/v1", "StatefulSet", "db")});
            let pod = object("v1", "Pod", "db-0", json!({"metadata": metadata, "spec": {"nodeName": "a"}}));
            let world = World::of(nodes.iter().map(|name| object("v1", "Node", name, json!({}))).chain([pod]));
            let plan = world.plan(&Leases, "d/db-0");
            let describe = |action: &Action| match action {
                Action::Change { patch, .. } => format!("lease {}", patch["metadata"]["annotations"][LEASE]),
                Action::UniqueEvent(event) => event.reason.to_owned(),
                other => panic!("{other:?}"),
            };

            assert_eq!(plan.actions.iter().map(describe).collect::<Vec<_>>(), expected, "{annotations}");
        };

        check(&["a", "b"], json!({}), &[]);
        check(&["a", "b"], json!({FAILOVER: "fence"}), &["lease \"7\""]);
        check(&["a", "b"], json!({FAILOVER: "fence", LEASE: "5"}), &[]);
        check(&["a", "b"], json!({LEASE: "5"}), &["lease null"]);
        check(&["a"], json!({FAILOVER: "fence"}), &[]);
        check(&["a", "b"], json!({FAILOVER: "spare"}), &["InvalidFailoverPolicy"]);
        check(&["a"], json!({FAILOVER: "fence", LEASE: "5"}), &["lease null"]);
        check(&["a", "b"], json!({FAILOVER: "Fenced"}), &["InvalidFailoverPolicy"]);
    }
}

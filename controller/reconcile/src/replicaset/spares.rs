//! Replacement pods (spares) of a ReplicaSet: a pod on an unreachable node gets a replacement elsewhere and is not
//! deleted itself.
//!
//! A pod and its spares form one [`Replica`], which counts once toward the set's size. When the node returns, the spare
//! is deleted. If the original is deleted instead, the spare becomes the replica. For a planned move, see
//! [`super::handover`].

use super::ReplicaSetState;
use super::handover::Handover;
use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::failover::{Policy, policy};
use crate::moves::{may_run_twice, request};
use crate::{nodes, parent, pods, serving};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::is_unreachable;
use skiff_failover::suspicion;
use skiff_types::bug;
use skiff_view::{Key, Pod};
use std::sync::Arc;

/// Requeue interval during a failover, because node liveness changes produce no watch event.
const POLL: SignedDuration = SignedDuration::from_secs(1);
/// How long a spare stays for an unready original after its node has returned.
const READY_WITHIN: SignedDuration = SignedDuration::from_mins(5);

/// The active pods of one replica, oldest first. Never empty.
pub(super) struct Replica(pub Vec<Arc<Pod>>);

impl Replica {
    pub fn group(mut active: Vec<Arc<Pod>>) -> Vec<Replica> {
        let age = |pod: &Pod| (pod.spare_for.is_some(), pod.created);
        active.sort_by(|a, b| a.replica_id().cmp(b.replica_id()).then_with(|| age(a).cmp(&age(b))));

        active.chunk_by(|a, b| a.replica_id() == b.replica_id()).map(|pods| Replica(pods.to_vec())).collect()
    }

    /// The pod that represents the replica in the set's status: the one that has been ready for longest.
    pub fn serving(&self) -> &Arc<Pod> {
        self.0.iter().min_by_key(|pod| pods::ready_since(pod).unwrap_or(Timestamp::MAX)).unwrap_or(&self.0[0])
    }
}

/// Whether the Node object shows that the node is lost. COMPAT(0.2): those leaders set only the taint.
pub(super) fn is_marked_lost(node: &Node) -> bool {
    suspicion::is_suspected(node) || is_unreachable(node)
}

/// Whether the pod's node is lost, or not yet known to be back.
fn is_on_lost_node(context: &Context<'_>, pod: &Pod) -> bool {
    pod.node.as_deref().is_some_and(|name| {
        pods::is_suspected(context, pod)
            || context.view.nodes.get(&Key::new("", name)).is_none_or(|node| is_marked_lost(node))
    })
}

/// When a pod needs a spare. The node must be marked by then, or the spare could be scheduled to it.
fn spare_due(context: &Context<'_>, pod: &Pod) -> Option<Timestamp> {
    let name = pod.node.as_deref()?;
    let is_marked = context.view.nodes.get(&Key::new("", name)).is_some_and(|node| is_marked_lost(node));
    let since = context.liveness.lost_since(name).filter(|_| is_marked && !context.liveness.is_partitioned())?;
    Some(after(since, SignedDuration::from_millis(context.settings.eviction_grace_ms)))
}

/// Whether a pod on a live node makes its later spares unnecessary.
fn takes_over(context: &Context<'_>, pod: &Pod, spares: &[Arc<Pod>]) -> bool {
    let node = pod.node.as_deref().and_then(|name| context.view.nodes.get(&Key::new("", name)));
    serving::availability(context, pod, 0).is_ok()
        || !spares.iter().any(|spare| spare.is_ready())
        || node
            .and_then(|node| nodes::ready_since(node))
            .is_some_and(|ready_since| after(ready_since, READY_WITHIN) <= context.now)
}

/// The replica's planned move, if one of its pods on a live node is asked to leave.
fn handover<'a>(context: &Context<'_>, pods: &'a [Arc<Pod>], terminated: &'a [Arc<Pod>]) -> Option<Handover<'a>> {
    let live = || pods.iter().map(|pod| &**pod).filter(|pod| !is_on_lost_node(context, pod));
    let (original, request) = live().find_map(|pod| Some((pod, request::current(context.view, pod)?)))?;
    let spares = live().filter(|pod| request::current(context.view, pod).is_none()).collect();

    may_run_twice(context.view, original).then_some(Handover { original, request, spares, terminated })
}

impl ReplicaSetState<'_> {
    /// Creates or deletes the spares of one replica.
    pub(super) fn plan_spares(
        &self,
        context: &Context<'_>,
        Replica(pods): &Replica,
        terminated: &[Arc<Pod>],
        plan: &mut Plan,
    ) {
        if let Some(handover) = handover(context, pods, terminated) {
            return self.plan_handover(context, &handover, plan);
        }

        let Some(index) = pods.iter().position(|pod| !is_on_lost_node(context, pod)) else {
            return self.add_spare(context, pods, plan);
        };
        let survivor = &pods[index];
        let spares = &pods[index + 1..];

        if !spares.is_empty() && takes_over(context, survivor, spares) && !bug!("spares_stay") {
            for spare in spares {
                plan.push(parent::delete(spare));
                let spare = &spare.identity.key.name;
                let survivor = &survivor.identity.key.name;
                plan.push(self.parent.event("SpareRemoved", format!("Deleted spare pod {spare}: {survivor} is back")));
            }
        } else if pods.len() > 1 {
            plan.requeue_at(after(context.now, POLL));
        } else if survivor.spare_for.is_some() && survivor.is_unschedulable {
            // Its original is gone. Replace it with a regular pod, which may preempt others.
            self.parent.delete(survivor, plan);
        }
    }

    /// Adds a spare for a replica whose pods are all on lost nodes.
    fn add_spare(&self, context: &Context<'_>, pods: &[Arc<Pod>], plan: &mut Plan) {
        let Some(template) = self.set.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return };
        let is_pinned =
            template.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref().is_some_and(|name| !name.is_empty()));
        let Some(newest) = pods.last().filter(|_| !is_pinned) else { return };
        if policy(context.view, context.settings.stateful_failover, newest) != Policy::Spare {
            return;
        }

        match spare_due(context, newest) {
            _ if nodes::waits_for_boot(context, newest) => plan.requeue_at(after(context.now, POLL)),
            Some(due) if due <= context.now => {
                let images = pods.iter().find(|pod| pod.images.is_some());
                let Some(object) = self.spare(context, newest, images.map(|pod| &**pod)) else { return };

                let name = &newest.identity.key.name;
                let node = newest.node.as_deref().unwrap_or_default();
                let message = format!("Created spare pod * for {name}: node {node} stopped sending heartbeats");
                let announce = Some(self.parent.note("SpareCreated", message));
                plan.push(Action::Create { resource: pods::resource(), object, announce });
            }
            Some(_) if bug!("grace_never_ends") => {}
            due => plan.requeue_at(due.unwrap_or_else(|| after(context.now, POLL))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ReplicaSets;
    use super::*;
    use crate::testing::{World, object, owned_by};
    use skiff_failover::fencing::{SPARE_FOR, UNREACHABLE};
    use skiff_json::json;

    /// A pod's name, node (empty if unschedulable) and readiness. `spare1` and `spare2` are spares for `first`.
    type Row = (&'static str, &'static str, bool);

    /// The lost nodes were detected 5 s ago.
    fn world(replicas: i32, lost: &[&str], pods: &[Row]) -> World {
        let labels = json!({"app": "web"});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
        let nodes = ["a", "b", "c", "d"].map(|name| {
            let taints = lost.contains(&name).then(|| json!([{"key": UNREACHABLE, "effect": "NoSchedule"}]));
            object("v1", "Node", name, json!({"spec": {"taints": taints}}))
        });

        let pods = pods.iter().map(|(name, node, ready)| {
            let annotations = if name.starts_with("spare") { json!({SPARE_FOR: "first"}) } else { json!({}) };
            let status = |holds: bool| if holds { "True" } else { "False" };
            let conditions =
                json!([{"type": "Ready", "status": status(*ready)}, {"type": "PodScheduled", "status": status(!node.is_empty())}]);
            let owners = owned_by("apps/v1", "ReplicaSet", "web");
            let metadata = json!({"labels": labels, "annotations": annotations, "ownerReferences": owners});
            let rest = json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"phase": "Running", "conditions": conditions}});
            object("v1", "Pod", name, rest)
        });

        let set = object("apps/v1", "ReplicaSet", "web", json!({"spec": spec}));
        World::of(nodes.into_iter().chain(pods).chain([set])).with_lost_nodes(lost)
    }

    fn writes(world: &World) -> String {
        let describe = |action: Action| match action {
            Action::Create { object, .. } => Some(format!("+{}", object["metadata"]["annotations"][SPARE_FOR])),
            Action::Delete { key, .. } => Some(format!("-{}", key.name)),
            _ => None,
        };
        world.plan(&ReplicaSets, "d/web").actions.into_iter().filter_map(describe).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_original_outlives_its_spare() {
        let check = |case, replicas, lost: &[&str], pods: &[Row], expected: &str| {
            assert_eq!(writes(&world(replicas, lost, pods)), expected, "{case}");
        };
        let lost = ("first", "a", false);
        let recovered = ("first", "a", true);
        let spare = ("spare1", "b", true);

        check("the node is lost", 1, &["a"], &[lost], "+\"first\"");
        check("most nodes are lost", 1, &["a", "b", "c"], &[lost], "");
        check("the spare serves", 1, &["a"], &[lost, spare], "");
        check("the spare's node is lost too", 1, &["a", "b"], &[lost, spare], "+\"first\"");
        check("the node is back and the pod is not ready", 1, &[], &[lost, spare], "");
        check("neither is ready", 1, &[], &[lost, ("spare1", "b", false)], "-spare1");
        check("the pod is back", 1, &[], &[recovered, spare], "-spare1");
        check("back after two spares", 1, &["b"], &[recovered, spare, ("spare2", "c", true)], "-spare1 -spare2");
        check("the original was deleted", 1, &["a"], &[spare], "");
        check("and its replacement cannot be scheduled", 1, &["a"], &[("spare1", "", false)], "-spare1");
        check("scaled up", 2, &["a"], &[lost, spare], "+null");
        check("scaled to zero", 0, &["a"], &[lost, spare], "-first -spare1");
    }

    #[test]
    fn the_grace_is_counted_in_milliseconds() {
        let mut world = world(1, &["a"], &[("first", "a", false)]);
        world.settings.eviction_grace_ms = 5250;
        assert_eq!(writes(&world), "");
        assert_eq!(world.lines(&world.plan(&ReplicaSets, "d/web")).last().unwrap(), "again +0.25s");
    }
}

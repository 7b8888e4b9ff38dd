//! Reschedules at-most-once (fenced) pods from an unreachable node once their leases have expired, and explains in an
//! event why other pods stay.

use super::name;
use crate::action::{Action, Context, Plan};
use crate::failover::{Policy, Wait, policy};
use crate::pods;
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::{FENCES, annotation, is_lease_revoked, is_lease_withheld};
use skiff_types::bug;
use skiff_view::claims::is_excluded_from_storage;
use skiff_view::{Key, Lease, Pod};

/// Plans for one pod of a lost node. True if the pod is fenced: then its tolerations do not apply.
pub(super) fn plan(context: &Context<'_>, node: &Node, pod: &Pod, plan: &mut Plan) -> bool {
    let policy = policy(context.view, context.settings.stateful_failover, pod);
    // COMPAT(0.1): those agents confirm nothing, and lease these pods on their own.
    let is_leased = match annotation(node, FENCES) {
        Some(_) => context.view.runs_once(pod),
        None => pod.lease == Lease::Armed || is_fenced_by_its_volumes(context, pod) || bug!("moved_without_a_lease"),
    };

    let cause = match policy {
        Policy::Fence if is_leased => {
            // The node gets no new lease until the mark is removed, which is planned only after these writes.
            let has_expired = context.liveness.has_lapsed(name(node)) && is_lease_withheld(node);
            let is_extended = context.view.uses_replicated(pod) && !is_lease_revoked(node);
            if has_expired && !is_extended || bug!("moved_before_the_lease_ends") {
                move_pod(context, node, pod, plan);
            }
            return true;
        }
        Policy::Fence => "its node has not confirmed a lease for it, so it may still be running".into(),
        Policy::Spare | Policy::Wait(Wait::BelongsToNode) => return false,
        Policy::Wait(cause) => cause.to_string(),
    };

    if pods::is_active(pod) && context.liveness.lost_since(name(node)).is_some() {
        let message = format!("Node {} stopped sending heartbeats. The pod is not replaced: {cause}", name(node));
        plan.actions.extend(pods::event(pod, true, "NotMoved", message).once(context.view));
    }
    false
}

/// Whether a pod may move before its node has confirmed a lease. It has not been an endpoint, and if it did start, its
/// successor's attach ends its I/O. Without this, a pod that was bound to a node just before that failed would stay.
fn is_fenced_by_its_volumes(context: &Context<'_>, pod: &Pod) -> bool {
    let is_replicated = |claim: &str| context.view.is_replicated(&Key::new(&pod.identity.key.namespace, claim));
    &*pod.phase == "Pending" && !pod.claims.is_empty() && pod.claims.iter().all(|claim| is_replicated(claim))
}

/// Removes the pod's object at once, so that its controller creates another.
fn move_pod(context: &Context<'_>, node: &Node, pod: &Pod, plan: &mut Plan) {
    let key = &pod.identity.key;
    if pod.is_deleting() && pod.deletion_grace_seconds == Some(0) {
        // A finalizer holds it. Its Job waits for a final phase.
        plan.actions.extend((!pod.is_finished()).then(|| pods::mark_failed(key, pod)));
        return;
    }
    if pod.is_finished() && !pod.is_deleting() {
        return;
    }

    // This write fails if the lease was withdrawn meanwhile, and then the deletion is not sent.
    let message = "Fenced: the lease on its lost node has expired";
    plan.push(pods::mark_disrupted(pod, context.now, "DeletionByTaintManager", message));
    plan.push(Action::Delete {
        resource: pods::resource(),
        key: Key::clone(key),
        uid: pod.identity.uid.clone(),
        resource_version: None,
        propagation: None,
        grace_seconds: Some(0),
    });

    let cause = if is_excluded_from_storage(node) { "is faulty" } else { "stopped sending heartbeats" };
    let message = format!("Moving the pod: node {} {cause} and the pod's lease has expired", name(node));
    plan.push(Action::Event(pods::event(pod, true, "TaintManagerEviction", message)));
}

#[cfg(test)]
mod tests {
    use super::super::{Nodes, TTL, UNREACHABLE};
    use super::*;
    use crate::testing::{World, merge, object, owned_by};
    use skiff_failover::fencing::{FAILOVER, LEASE, LEASE_WITHHELD, LEASED, REVOKED};
    use skiff_json::{Value, json};

    #[test]
    fn a_pod_moves_only_after_a_confirmed_lease_has_expired() {
        let check = |case: &str, node_patch: Value, pod_patch: Value, lapsed: bool, expected: &str| {
            let taints = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "1970-01-01T00:16:35Z"}]);
            let node = json!({"metadata": {"annotations": {TTL: "0"}}, "spec": {"podCIDR": "10.42.0.0/24", "taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
            let mut nodes = ["n", "x", "y"].map(|name| object("v1", "Node", name, node.clone()));
            merge(&mut nodes[0], node_patch);
            let pod = json!({
                "metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db"), "annotations": {FAILOVER: "fence", LEASE: "5"}},
                "spec": {"nodeName": "n", "containers": []},
                "status": {"phase": "Running", "conditions": [{"type": LEASED, "status": "True", "message": "5"}]}});
            let mut pod = object("v1", "Pod", "db-0", pod);

            merge(&mut pod, pod_patch);
            let world = World::of(nodes.into_iter().chain([pod])).with_lost_nodes(&["n"]);
            let world = if lapsed { world.lapsed() } else { world };
            let lines = world.lines(&world.plan(&Nodes, "n"));
            let is_pod_action =
                |line: &&String| ["delete", "patch pods", "warning Pod"].iter().any(|verb| line.starts_with(verb));
            let first = lines.iter().find(is_pod_action).and_then(|line| line.split(':').next());

            assert_eq!(first.unwrap_or_default(), expected, "{case}: {lines:?}");
        };

        let moves = "delete pods d/db-0 0s";
        let stays = "warning Pod d/db-0 NotMoved";
        let annotated = |name: &str, value: &str| json!({"metadata": {"annotations": {name: value}}});
        let deleted = |grace: i64| json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z", "deletionGracePeriodSeconds": grace}});
        let unconfirmed = || json!({"status": {"conditions": []}});

        check("the lease is still valid", json!({}), json!({}), false, "");
        check("the lease has expired", json!({}), json!({}), true, moves);
        check("the node is not marked yet", json!({"spec": {"taints": []}}), json!({}), true, "");
        check("never confirmed", json!({}), unconfirmed(), true, stays);
        check("an earlier request was confirmed", json!({}), annotated(LEASE, "6"), true, stays);
        check("opted out", json!({}), annotated(FAILOVER, "wait"), true, stays);
        check("an older agent", annotated(FENCES, "true"), unconfirmed(), true, moves);
        check("opted out, on an older agent", annotated(FENCES, "true"), annotated(FAILOVER, "wait"), true, stays);
        check("terminating", json!({}), deleted(30), true, moves);
        check("held by a finalizer", json!({}), deleted(0), true, "patch pods d/db-0/status status.phase=Failed");
        check("finished", json!({}), json!({"status": {"phase": "Succeeded"}}), true, "");
    }

    #[test]
    fn a_pod_with_a_replicated_volume_moves_only_after_the_revocation() {
        let moves = |mark: &str, patch: Value| {
            let node = json!({"metadata": {"annotations": {TTL: "0", LEASE_WITHHELD: mark}}, "spec": {"podCIDR": "10.42.0.0/24"}});
            let nodes = ["n", "x", "y"].map(|name| object("v1", "Node", name, node.clone()));
            let claim = object("v1", "PersistentVolumeClaim", "data", json!({"spec": {"volumeName": "pv"}}));
            let volume = json!({"spec": {"claimRef": {"namespace": "d", "name": "data"},
                "csi": {"driver": skiff_storage::replicated::DRIVER, "volumeHandle": "pv"}}});
            let volume = object("v1", "PersistentVolume", "pv", volume);

            let pod = json!({
                "metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db"), "annotations": {LEASE: "5"}},
                "spec": {"nodeName": "n", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]},
                "status": {"phase": "Running", "conditions": [{"type": LEASED, "status": "True", "message": "5"}]}});
            let mut pod = object("v1", "Pod", "db-0", pod);
            merge(&mut pod, patch);

            let world = World::of(nodes.into_iter().chain([claim, volume, pod])).with_lost_nodes(&["n"]).lapsed();
            world.lines(&world.plan(&Nodes, "n")).iter().any(|line| line.starts_with("delete pods"))
        };

        assert!(moves(REVOKED, json!({})));
        assert!(moves(REVOKED, json!({"status": {"phase": "Pending", "conditions": []}})));
        assert!(!moves("true", json!({})));
        assert!(!moves(REVOKED, json!({"status": {"conditions": []}})));
        assert!(!moves(REVOKED, json!({"metadata": {"annotations": {FAILOVER: "wait"}}})));
    }
}

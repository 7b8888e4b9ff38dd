//! Moves the pods with replicated volumes off a storage machine that the leader has taken out.
//!
//! They are deleted gracefully. A hung disk or a cut path can keep them from terminating, so the node also loses its
//! fencing lease until they and their attachments are gone. They then move as those of a lost node do.

use super::name;
use crate::action::{Action, Context, Plan};
use crate::failover::{Policy, policy};
use crate::{parent, pods};
use k8s_openapi::api::core::v1::Node;
use skiff_storage::replicated::DRIVER;
use skiff_types::meta::str_at;
use skiff_view::claims::{claim_of, is_excluded_from_storage};
use skiff_view::{Document, Key, Lease, Pod, View};

pub(super) fn plan(context: &Context<'_>, node: &Node, plan: &mut Plan) {
    if !is_excluded_from_storage(node) {
        return;
    }

    for (_, pod) in context.view.pods_on(name(node)) {
        let is_fenced = || policy(context.view, context.settings.stateful_failover, pod) == Policy::Fence;
        if !pods::is_active(pod) || !context.view.uses_replicated(pod) || !is_fenced() {
            continue;
        }

        let cause = format!("node {} is faulty, and was taken out of replicated storage", name(node));
        if pod.disrupted.is_none() {
            plan.push(pods::mark_disrupted(pod, context.now, "DeletionByTaintManager", &cause));
        }
        plan.push(parent::delete(pod));
        plan.push(Action::Event(pods::event(pod, true, "TaintManagerEviction", format!("Moving the pod: {cause}"))));
    }
}

/// Whether a node gets no fencing lease although it may send heartbeats.
pub fn is_being_fenced(view: &View, node: &Node) -> bool {
    if !is_excluded_from_storage(node) {
        return false;
    }

    let is_leaving = |pod: &Pod| {
        let can_be_fenced = pod.lease == Lease::Armed || &*pod.phase == "Pending";
        // A pod whose containers were killed is finished, but its node may be unable to remove it.
        let is_moved = pod.is_finished() && pod.deletion_grace_seconds == Some(0);
        pod.is_deleting() && !is_moved && can_be_fenced && view.uses_replicated(pod)
    };
    view.pods_on(name(node)).any(|(_, pod)| is_leaving(pod))
        || view.volume_attachments.values().any(|attachment| is_left_behind(view, attachment, name(node)))
}

/// Whether this is a replicated volume's attachment to `node` that no pod there needs.
fn is_left_behind(view: &View, attachment: &Document, node: &str) -> bool {
    let spec = &attachment.json["spec"];
    if spec["attacher"] != DRIVER || spec["nodeName"] != node {
        return false;
    }

    let volume = view.persistent_volumes.get(&Key::new("", str_at(spec, &["source", "persistentVolumeName"])));
    volume.and_then(|volume| claim_of(volume)).is_some_and(|claim| {
        view.pods_with_claim(&claim).all(|(_, pod)| pod.is_finished() || pod.node.as_deref() != Some(node))
    })
}

#[cfg(test)]
mod tests {
    use super::super::{Nodes, TTL};
    use super::*;
    use crate::testing::{World, merge, object, owned_by};
    use skiff_failover::fencing::{FAILOVER, LEASE, LEASED};
    use skiff_json::{Value, json};
    use skiff_view::claims::STORAGE_EXCLUDED;

    /// Whether the database on node `n` is deleted, and whether that node is being fenced.
    fn outcome(mark: Option<&str>, patch: Value) -> (bool, bool) {
        outcome_with(mark, patch, "n")
    }

    fn outcome_with(mark: Option<&str>, patch: Value, attached_to: &str) -> (bool, bool) {
        let node = json!({"metadata": {"annotations": {TTL: "0"}}, "spec": {"podCIDR": "10.42.0.0/24"}});
        let mut nodes = ["n", "x"].map(|name| object("v1", "Node", name, node.clone()));
        if let Some(mark) = mark {
            nodes[0]["metadata"]["annotations"][STORAGE_EXCLUDED] = mark.into();
        }

        let claim = object("v1", "PersistentVolumeClaim", "data", json!({"spec": {"volumeName": "pv"}}));
        let volume = json!({"spec": {"claimRef": {"namespace": "d", "name": "data"},
            "csi": {"driver": DRIVER, "volumeHandle": "pv"}}});
        let volume = object("v1", "PersistentVolume", "pv", volume);
        let pod = json!({
            "metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db"), "annotations": {LEASE: "5"}},
            "spec": {"nodeName": "n", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"phase": "Running", "conditions": [{"type": LEASED, "status": "True", "message": "5"}]}});
        let mut pod = object("v1", "Pod", "db-0", pod);
        merge(&mut pod, patch);

        let attachment =
            json!({"spec": {"attacher": DRIVER, "nodeName": attached_to, "source": {"persistentVolumeName": "pv"}}});
        let attachment = object("storage.k8s.io/v1", "VolumeAttachment", "a", attachment);

        let world = World::of(nodes.into_iter().chain([claim, volume, attachment, pod]));
        let is_deleted = world.lines(&world.plan(&Nodes, "n")).iter().any(|line| line.starts_with("delete pods"));
        (is_deleted, is_being_fenced(&world.view, world.view.nodes.get(&Key::new("", "n")).unwrap()))
    }

    #[test]
    fn a_killed_pod_is_fenced_until_its_object_is_gone() {
        let killed = |grace: i64| {
            json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z", "deletionGracePeriodSeconds": grace},
                "status": {"phase": "Failed"}})
        };
        assert_eq!(outcome_with(Some("true"), killed(30), "x"), (false, true));
        assert_eq!(outcome_with(Some("true"), killed(0), "x"), (false, false), "only a finalizer holds it");
    }

    #[test]
    fn only_pods_with_a_replicated_volume_that_may_fail_over_leave() {
        let terminating = || json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}});
        let waiting = json!({"metadata": {"annotations": {FAILOVER: "wait"}}});

        assert_eq!(outcome(Some("true"), json!({})), (true, false));
        assert_eq!(outcome(Some("true"), terminating()), (false, true));
        assert_eq!(outcome(Some("true"), waiting), (false, false));
        assert_eq!(outcome(Some("true"), json!({"spec": {"volumes": []}})), (false, true), "its volume is left behind");
        assert_eq!(outcome(None, json!({})), (false, false));
        assert_eq!(outcome(None, terminating()), (false, false));
    }
}

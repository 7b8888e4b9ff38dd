//! Decides which pods outwait their tolerations, and get no replacement, while their machine is down after a shutdown.
//!
//! A replacement would lack their data, or nothing would create one. Every other pod is treated as after a power cut.

use crate::action::Context;
use crate::failover::needs_host_data;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use skiff_failover::pod_moves::is_shutting_down;
use skiff_failover::suspicion;
use skiff_view::{Key, Pod};

/// The longest boot. Only a pod with host data waits longer: until the Node is deleted or out of service.
const BOOT_MAX: SignedDuration = SignedDuration::from_mins(30);

/// Whether the node has been silent for less than the longest boot, if at all.
pub(crate) fn may_return(node: &Node, now: Timestamp) -> bool {
    let silence = suspicion::condition(node).filter(|condition| condition.status != "False");
    let since = silence.and_then(|condition| condition.last_transition_time.as_ref());
    since.is_none_or(|since| now.duration_since(since.0).abs() < BOOT_MAX)
}

pub(crate) fn waits_for_boot(context: &Context<'_>, pod: &Pod) -> bool {
    let Some(node) = pod.node.as_deref().and_then(|name| context.view.nodes.get(&Key::new("", name))) else {
        return false;
    };
    // The node reports first, and the pod's own report lasts until it runs again.
    if !(is_shutting_down(node) || pod.awaits_machine()) || pod.is_deleting() {
        return false;
    }

    let would_lose = pod.writes_data == Some(true) || pod.identity.controller().is_none();
    needs_host_data(context.view, pod) || would_lose && may_return(node, context.now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, now, object, owned_by};
    use skiff_compose_proto::kept_files::WRITES_DATA;
    use skiff_failover::pod_moves::SHUTTING_DOWN;
    use skiff_json::json;

    #[test]
    fn only_host_data_waits_without_a_limit() {
        let owned = json!({"ownerReferences": owned_by("apps/v1", "ReplicaSet", "web")});
        let host = json!({"volumes": [{"name": "v", "hostPath": {}}], "containers": [{"name": "c", "volumeMounts": [{"name": "v"}]}]});
        let data = json!({"conditions": [{"type": WRITES_DATA, "status": "True"}]});

        for (mut pod, expected) in [
            (json!({"metadata": owned, "spec": host}), [false, true, true]),
            (json!({"metadata": owned, "spec": {}, "status": data}), [false, true, false]),
            (json!({"spec": {}}), [false, true, false]),
            (json!({"metadata": owned, "spec": {}}), [false, false, false]),
        ] {
            pod["spec"]["nodeName"] = "n".into();
            let actual = [("False", 10), ("True", 10), ("True", 31)].map(|(is_shut_down, silent_minutes)| {
                let since = (now() - SignedDuration::from_mins(silent_minutes)).to_string();
                let conditions = json!([{"type": SHUTTING_DOWN, "status": is_shut_down},
                    {"type": suspicion::SUSPECTED, "status": "True", "lastTransitionTime": since}]);
                let node = object("v1", "Node", "n", json!({"status": {"conditions": conditions}}));

                let world = World::of([node, object("v1", "Pod", "p", pod.clone())]);
                waits_for_boot(&world.context(), world.view.pods.get(&Key::new("d", "p")).unwrap())
            });
            assert_eq!(actual, expected, "{pod}");
        }
    }
}

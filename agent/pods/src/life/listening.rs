//! The ports in the status of a pod without a readiness probe ([`skiff_failover::listening`]). The node measures them,
//! and sends them to the pod's actor.

use crate::life::restart::is_sidecar;
use crate::spec::critical::is_static;
use k8s_openapi::api::core::v1::Pod;
use skiff_failover::listening::{AWAIT_PORTS, PortSet};
use tokio::sync::watch;

/// The result of listing a pod's sockets.
#[derive(Clone, Debug, Default)]
pub struct MeasuredPorts {
    /// The start of the newest container that ran before the measurement. A restart makes the result obsolete.
    pub started_ms: Option<u64>,
    /// `None` if the sockets cannot be listed.
    pub ports: Option<PortSet>,
}

/// The ports in a pod's status, and the channel that changes them.
#[derive(Clone)]
pub struct PortReport {
    pub current: Option<PortSet>,
    pub sender: watch::Sender<MeasuredPorts>,
}

/// Whether the pod can be or get a replacement, and can be Ready before it listens.
pub fn reports_ports(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
    let setting = pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(AWAIT_PORTS));

    spec.containers.iter().chain(sidecars).any(|container| container.readiness_probe.is_none())
        && spec.restart_policy.as_deref().is_none_or(|policy| policy == "Always")
        && pod.metadata.owner_references.iter().flatten().any(|owner| owner.controller == Some(true))
        && setting.is_none_or(|value| value != "false")
        && !is_static(pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_controllers_lasting_pod_with_an_unprobed_container_reports_ports() {
        let plain = json!({"name": "plain"});
        let probed = json!({"name": "probed", "readinessProbe": {}});
        let owners = json!([{"apiVersion": "v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true}]);
        let owned = json!({"ownerReferences": owners});
        let opted_out = json!({"ownerReferences": owners, "annotations": {AWAIT_PORTS: "false"}});

        for (metadata, spec, expected) in [
            (&owned, json!({"containers": [plain]}), true),
            (&owned, json!({"containers": [probed, plain]}), true),
            (&owned, json!({"containers": [probed], "initContainers": [plain]}), false),
            (&owned, json!({"containers": [plain], "restartPolicy": "Never"}), false),
            (&opted_out, json!({"containers": [plain]}), false),
            (&json!({}), json!({"containers": [plain]}), false),
        ] {
            let pod = skiff_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
            assert_eq!(reports_ports(&pod), expected, "{metadata} {spec}");
        }
    }
}

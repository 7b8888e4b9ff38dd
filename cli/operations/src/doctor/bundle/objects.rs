//! The fields of API objects that enter a bundle. These are allowlists, so a field that is added later stays out.

use skiff_json::Value;
use skiff_types::meta::list_at;

/// A path, and the members to keep below it. A path passes through lists, and a step may have alternatives.
type Fields = &'static [(&'static str, &'static str)];

const METADATA: (&str, &str) =
    ("metadata", "name namespace uid labels creationTimestamp deletionTimestamp finalizers ownerReferences");

const PODS: Fields = &[
    METADATA,
    ("spec", "nodeName nodeSelector affinity tolerations topologySpreadConstraints schedulerName schedulingGates"),
    ("spec", "priority priorityClassName restartPolicy hostNetwork serviceAccountName imagePullSecrets"),
    ("spec", "readinessGates resources resourceClaims runtimeClassName terminationGracePeriodSeconds"),
    ("spec.containers|initContainers", "name image imagePullPolicy restartPolicy resources ports volumeMounts"),
    (
        "spec.containers|initContainers.livenessProbe|readinessProbe|startupProbe",
        "initialDelaySeconds periodSeconds timeoutSeconds failureThreshold tcpSocket.port httpGet.port grpc.port",
    ),
    ("spec.volumes", "name persistentVolumeClaim emptyDir hostPath nfs csi.driver configMap.name secret.secretName"),
    ("status", "phase reason message conditions hostIP podIPs startTime qosClass nominatedNodeName"),
    ("status.containerStatuses|initContainerStatuses", "name ready started restartCount imageID"),
    // The container itself writes `terminated.message`, or it is the end of its log.
    (
        "status.containerStatuses|initContainerStatuses.state|lastState",
        "waiting running terminated.exitCode|signal|reason|startedAt|finishedAt",
    ),
];

const NODES: Fields = &[
    METADATA,
    ("spec", "podCIDRs taints unschedulable"),
    ("status", "conditions addresses capacity allocatable nodeInfo volumesInUse volumesAttached"),
];

const CLAIMS: Fields = &[
    METADATA,
    ("spec", "accessModes resources selector storageClassName volumeMode volumeName dataSource"),
    ("status", "phase capacity conditions"),
];

const EVENTS: Fields =
    &[("", "involvedObject type reason message source count firstTimestamp lastTimestamp eventTime")];

/// Resources of the core API group.
pub const RESOURCES: [(&str, Fields); 4] =
    [("pods", PODS), ("nodes", NODES), ("persistentvolumeclaims", CLAIMS), ("events", EVENTS)];

/// Returns the items of a list response, each with only the allowed fields.
pub fn allowed_view(list: &Value, fields: Fields) -> Value {
    let mut paths: Vec<Vec<&str>> = Vec::new();
    for (parent, members) in fields {
        for member in members.split(' ') {
            paths.push(parent.split_terminator('.').chain(member.split('.')).collect());
        }
    }

    let paths: Vec<_> = paths.iter().map(Vec::as_slice).collect();
    list_at(list, &["items"]).iter().map(|item| select(item, &paths)).collect()
}

fn select(value: &Value, paths: &[&[&str]]) -> Value {
    if paths.iter().any(|path| path.is_empty()) {
        return value.clone();
    }

    let select_member = |(key, member): (&String, &Value)| {
        let matching = paths.iter().filter(|path| path[0].split('|').any(|step| step == key));
        let below: Vec<_> = matching.map(|path| &path[1..]).collect();
        (!below.is_empty()).then(|| (key.clone(), select(member, &below)))
    };
    match value {
        Value::Array(items) => items.iter().map(|item| select(item, paths)).collect(),
        Value::Object(members) => members.iter().filter_map(select_member).collect(),
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_pod_keeps_only_the_listed_fields() {
        let probe = json!({"httpGet": {"port": 80, "path": "/x", "httpHeaders": [{"value": "x"}]}});
        let pod = json!({
            "metadata": {"name": "web", "annotations": {"a": "x"}},
            "spec": {
                "initContainers": [{"image": "web", "args": ["x"], "env": [{"value": "x"}], "startupProbe": probe}],
                "volumes": [{"csi": {"driver": "smb", "volumeAttributes": {"a": "x"}}}],
                "futureField": "x",
            },
            "status": {"containerStatuses": [{"lastState": {"terminated": {"exitCode": 1, "message": "x"}}}]},
        });
        let expected = json!([{
            "metadata": {"name": "web"},
            "spec": {
                "initContainers": [{"image": "web", "startupProbe": {"httpGet": {"port": 80}}}],
                "volumes": [{"csi": {"driver": "smb"}}],
            },
            "status": {"containerStatuses": [{"lastState": {"terminated": {"exitCode": 1}}}]},
        }]);
        assert_eq!(allowed_view(&json!({"items": [pod]}), PODS), expected);
    }
}

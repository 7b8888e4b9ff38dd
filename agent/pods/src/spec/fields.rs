//! The downward API's `fieldRef` values.

use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeMap;

/// Downward API values that only the node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DownwardContext {
    /// The node's name.
    pub node_name: String,
    /// The node's addresses, primary first.
    pub host_ips: Vec<String>,
    /// The pod's addresses; empty before there are any.
    pub pod_ips: Vec<String>,
}

/// The value of a field path. `is_volume` also permits the paths that are valid only in volumes.
pub fn field(pod: &Pod, path: &str, downward_context: &DownwardContext, is_volume: bool) -> Result<String, String> {
    let (base, subscript) = match path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        Some((base, key)) => (base, Some(key)),
        None => (path, None),
    };

    let meta = &pod.metadata;
    let map = match base {
        "metadata.labels" => Some(meta.labels.as_ref()),
        "metadata.annotations" => Some(meta.annotations.as_ref()),
        _ => None,
    };
    if let Some(map) = map {
        return match subscript {
            Some(key) => Ok(map.and_then(|map| map.get(key)).cloned().unwrap_or_default()),
            None if is_volume => Ok(lines(map)),
            None => Err(format!("unsupported fieldPath: {path}")),
        };
    }

    let spec = pod.spec.as_ref();
    let text = match path {
        "metadata.name" => meta.name.clone(),
        "metadata.namespace" => meta.namespace.clone(),
        "metadata.uid" => meta.uid.clone(),
        "spec.nodeName" => Some(downward_context.node_name.clone()),
        "spec.serviceAccountName" => spec.and_then(|spec| spec.service_account_name.clone()),
        "status.hostIP" => downward_context.host_ips.first().cloned(),
        "status.hostIPs" => Some(downward_context.host_ips.join(",")),
        "status.podIP" => downward_context.pod_ips.first().cloned(),
        "status.podIPs" => Some(downward_context.pod_ips.join(",")),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    };
    Ok(text.unwrap_or_default())
}

/// One escaped `key="value"` per line, sorted by key.
fn lines(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> = map.into_iter().flatten().map(|(key, value)| format!("{key}={value:?}")).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn field_paths_resolve_to_pod_values() {
        let pod: Pod = skiff_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"a": "1", "b/c": "x\"y"}},
            "spec": {"containers": [], "serviceAccountName": "sa"}
        }))
        .unwrap();
        let situation = DownwardContext {
            node_name: "node".into(),
            host_ips: vec!["1.1.1.1".into()],
            pod_ips: vec!["2.2.2.2".into()],
        };

        for (path, volume, expected) in [
            ("metadata.name", false, Some("p")),
            ("metadata.labels['b/c']", false, Some("x\"y")),
            ("metadata.labels['none']", false, Some("")),
            ("metadata.labels", true, Some("a=\"1\"\nb/c=\"x\\\"y\"")),
            ("metadata.labels", false, None),
            ("metadata.annotations", true, Some("")),
            ("spec.nodeName", false, Some("node")),
            ("spec.serviceAccountName", false, Some("sa")),
            ("status.podIP", false, Some("2.2.2.2")),
            ("status.hostIPs", false, Some("1.1.1.1")),
            ("status.phase", false, None),
        ] {
            assert_eq!(field(&pod, path, &situation, volume).ok().as_deref(), expected, "{path}");
        }
    }
}

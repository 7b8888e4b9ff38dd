//! Identifies critical and static pods, which are never evicted.

use k8s_openapi::api::core::v1::Pod;

/// `system-cluster-critical`, the lower of the two system priorities.
const CRITICAL: i32 = 2_000_000_000;

/// The order in which pods are terminated at a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    Regular,
    Critical,
    Static,
}

impl Tier {
    pub fn of(pod: &Pod) -> Tier {
        match (is_static(pod), is_critical(pod)) {
            (true, _) => Tier::Static,
            (false, true) => Tier::Critical,
            (false, false) => Tier::Regular,
        }
    }
}

/// As in the kubelet, a pod is critical if it has a system priority or is static.
pub fn is_critical(pod: &Pod) -> bool {
    let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
    is_static(pod) || priority >= CRITICAL
}

/// Whether the pod comes from a manifest file. The annotation can be forged, but API pods always have a creation
/// timestamp.
pub fn is_static(pod: &Pod) -> bool {
    let source =
        pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get("kubernetes.io/config.source"));
    source.is_some_and(|source| source == "file") && pod.metadata.creation_timestamp.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn pod_is_critical_by_priority_or_source() {
        let annotated = |key: &str, value: &str| json!({"metadata": {"annotations": {key: value}}});

        for (pod, expected) in [
            (json!({}), false),
            (json!({"spec": {"priority": 1_000_000_000, "containers": []}}), false),
            (json!({"spec": {"priority": 2_000_000_000, "containers": []}}), true),
            (annotated("kubernetes.io/config.source", "api"), false),
            (annotated("kubernetes.io/config.source", "file"), true),
            (annotated("kubernetes.io/config.mirror", "a1b2"), false),
        ] {
            assert_eq!(is_critical(&skiff_json::from_value(pod.clone()).unwrap()), expected, "{pod}");
        }
    }
}

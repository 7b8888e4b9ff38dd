//! Pure logic for in-place resize: requested resources, restart policy and event messages.

use crate::spec::resources::{amount, containers, pod_level};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use serde::Serialize;
use std::collections::BTreeMap;

/// Resources by container name, and the pod-level ones under [`POD`]. Ephemeral containers have none.
pub type ByContainer = BTreeMap<String, ResourceRequirements>;

/// The key of the pod-level resources: no container has an empty name.
pub const POD: &str = "";

/// The resources in the pod spec.
pub fn requested_resources(pod: &Pod) -> ByContainer {
    let by_container =
        containers(pod).map(|container| (container.name.clone(), container.resources.clone().unwrap_or_default()));
    by_container
        .chain(pod_level(pod).map(|pod_level_resources| (POD.to_owned(), pod_level_resources.clone())))
        .collect()
}

/// Whether the spec matches the allocation.
pub fn is_allocated(pod: &Pod, allocated: &ByContainer) -> bool {
    let no_resources = ResourceRequirements::default();
    allocated.get(POD) == pod_level(pod)
        && containers(pod).all(|container| {
            allocated.get(&container.name) == Some(container.resources.as_ref().unwrap_or(&no_resources))
        })
}

/// The pod with its resources replaced by the allocation.
pub fn with_allocated(pod: &Pod, allocated: &ByContainer) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = pod.spec.as_mut().filter(|_| !allocated.is_empty()) {
        spec.resources = allocated.get(POD).cloned();
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            container.resources = allocated.get(&container.name).cloned().or(container.resources.take());
        }
    }
    pod
}

/// Whether the container's `resizePolicy` requires a restart for this change.
pub fn needs_restart(container: &Container, from: &ResourceRequirements, to: &ResourceRequirements) -> bool {
    let differs = |name: &str| {
        amount(from.limits.as_ref(), name) != amount(to.limits.as_ref(), name)
            || amount(from.requests.as_ref(), name) != amount(to.requests.as_ref(), name)
    };
    let policies = container.resize_policy.iter().flatten();
    policies.into_iter().any(|policy| policy.restart_policy == "RestartContainer" && differs(&policy.resource_name))
}

/// `Pod resize started: {"containers":[...],"generation":2}`: the message of events about a resize.
pub fn message(pod: &Pod, prefix: &str, error: &str) -> String {
    #[derive(Serialize)]
    struct ContainerSummary<'a> {
        name: &'a str,
        resources: Option<&'a ResourceRequirements>,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct PodSummary<'a> {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        init_containers: Vec<ContainerSummary<'a>>,
        containers: Vec<ContainerSummary<'a>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        resources: Option<&'a ResourceRequirements>,
        generation: i64,
        #[serde(skip_serializing_if = "str::is_empty")]
        error: &'a str,
    }
    fn summary(container: &Container) -> ContainerSummary<'_> {
        ContainerSummary { name: &container.name, resources: container.resources.as_ref() }
    }

    let Some(spec) = &pod.spec else { return prefix.to_owned() };
    let pod_summary = PodSummary {
        init_containers: spec.init_containers.iter().flatten().map(summary).collect(),
        containers: spec.containers.iter().map(summary).collect(),
        resources: spec.resources.as_ref(),
        generation: pod.metadata.generation.unwrap_or(0),
        error,
    };
    format!("{prefix}: {}", skiff_json::to_string(&pod_summary).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn resize_policy_applies_per_resource() {
        let container: Container = skiff_json::from_value(json!({"name": "c", "resizePolicy": [
            {"resourceName": "cpu", "restartPolicy": "NotRequired"},
            {"resourceName": "memory", "restartPolicy": "RestartContainer"}]}))
        .unwrap();
        let limits = |cpu: &str, memory: &str| json!({"limits": {"cpu": cpu, "memory": memory}});

        for (from, to, expected) in [
            (limits("1", "1Mi"), limits("2", "1Mi"), false),
            (limits("1", "1Mi"), limits("1", "1024Ki"), false),
            (limits("1", "1Mi"), limits("1", "2Mi"), true),
        ] {
            let parse = |value: &skiff_json::Value| skiff_json::from_value(value.clone()).unwrap();
            assert_eq!(needs_restart(&container, &parse(&from), &parse(&to)), expected, "{from} {to}");
        }
    }

    #[test]
    fn event_message_lists_all_resources() {
        let pod: Pod = skiff_json::from_value(json!({"metadata": {"generation": 2},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1"}}}]}}))
        .unwrap();
        let expected =
            r#"Pod resize started: {"containers":[{"name":"c","resources":{"limits":{"cpu":"1"}}}],"generation":2}"#;

        assert_eq!(message(&pod, "Pod resize started", ""), expected);
    }
}

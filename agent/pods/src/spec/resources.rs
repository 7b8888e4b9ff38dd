//! Converts requests and limits to cgroup settings, QoS classes and OOM scores.

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use skiff_json::json;
use skiff_objects::pod_resources::pod_total;
use skiff_runtime::Resources;
use skiff_types::quantity::Quantity as Parsed;
use std::collections::BTreeMap;

/// The node's capacity, used for unset limits and OOM scores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCapacity {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
}

type List = BTreeMap<String, Quantity>;

/// A quantity from a resource list, in millicores for `cpu` and plain units otherwise.
pub fn amount(list: Option<&List>, name: &str) -> Option<i64> {
    let parsed = Parsed::parse(&list?.get(name)?.0).ok()?;
    Some(if name == "cpu" { parsed.milli_value() } else { parsed.value() })
}

/// A container's request and limit. An unset request defaults to the limit.
fn request_and_limit(container: &ResourceRequirements, name: &str) -> (Option<i64>, Option<i64>) {
    let limit = amount(container.limits.as_ref(), name);
    (amount(container.requests.as_ref(), name).or(limit), limit)
}

/// The cgroup settings for a container.
pub fn container_resources(container: &Container) -> Resources {
    kernel_resources(container.resources.as_ref().unwrap_or(&ResourceRequirements::default()))
}

/// The cgroup settings for these requests and limits.
pub fn kernel_resources(requirements: &ResourceRequirements) -> Resources {
    let (cpu_request, cpu_limit) = request_and_limit(requirements, "cpu");
    let memory = amount(requirements.limits.as_ref(), "memory").unwrap_or(0);
    Resources {
        cpu_shares: shares(cpu_request.unwrap_or(0)),
        cpu_quota_us: cpu_limit.map_or(0, quota_us),
        cpu_period_us: 100_000,
        memory_bytes: memory.max(0) as u64,
        ..Resources::default()
    }
}

/// The main and init containers.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()))
}

/// Whether the pod mounts a PersistentVolumeClaim.
pub fn has_claim(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some())
}

/// Whether the container or its pod has a memory limit.
pub fn has_memory_limit(pod: &Pod, name: &str) -> bool {
    let container = containers(pod).find(|container| container.name == name);
    container.is_some_and(|container| container_resources(&inherit_limits(container, pod)).memory_bytes > 0)
}

/// The pod-level `resources`.
pub fn pod_level(pod: &Pod) -> Option<&ResourceRequirements> {
    pod.spec.as_ref()?.resources.as_ref()
}

/// The pod's `requests` or `limits`: its own where it has them, else its containers' together. Without overhead.
fn totals(pod: &Pod, key: &str) -> BTreeMap<String, Parsed> {
    let Some(spec) = &pod.spec else { return BTreeMap::new() };
    let resource_fields = |containers: &[Container]| -> Vec<_> {
        containers
            .iter()
            .map(|container| json!({"resources": container.resources, "restartPolicy": container.restart_policy}))
            .collect()
    };
    let main = resource_fields(&spec.containers);
    let init = resource_fields(spec.init_containers.as_deref().unwrap_or_default());
    pod_total(&json!({"spec": {"containers": main, "initContainers": init, "resources": spec.resources}}), key)
}

/// Everything that the pod requests of its node, overhead included.
pub fn pod_requests(pod: &Pod) -> List {
    let mut total = totals(pod, "requests");
    for (name, overhead) in pod.spec.iter().flat_map(|spec| spec.overhead.iter().flatten()) {
        let Ok(overhead) = Parsed::parse(&overhead.0) else { continue };
        let sum = total.remove(name).map_or(overhead, |amount| amount + overhead);
        total.insert(name.clone(), sum);
    }
    total.into_iter().map(|(name, amount)| (name, Quantity(amount.to_string()))).collect()
}

/// The pod's limits: the pod-level ones, or the sum if every container has one.
pub fn pod_limits(pod: &Pod) -> List {
    let has_limit = |resources: Option<&ResourceRequirements>, name: &str| {
        resources.and_then(|resources| amount(resources.limits.as_ref(), name)).is_some_and(|limit| limit > 0)
    };
    let is_limited = |name: &str| {
        has_limit(pod_level(pod), name)
            || containers(pod).all(|container| has_limit(container.resources.as_ref(), name))
    };
    let limits = totals(pod, "limits").into_iter().filter(|(name, _)| is_limited(name));
    limits.map(|(name, amount)| (name, Quantity(amount.to_string()))).collect()
}

/// One of [`pod_limits`].
pub fn pod_limit(pod: &Pod, name: &str) -> Option<i64> {
    amount(Some(&pod_limits(pod)), name)
}

/// A container's resources, with unset CPU and memory limits inherited from the pod.
pub fn with_pod_limits(
    container_resources: &ResourceRequirements,
    pod: Option<&ResourceRequirements>,
) -> ResourceRequirements {
    let mut resources = container_resources.clone();
    for name in ["cpu", "memory"] {
        let inherited = pod.and_then(|pod| pod.limits.as_ref()?.get(name));
        if let Some(limit) =
            inherited.filter(|_| amount(container_resources.limits.as_ref(), name).is_none_or(|limit| limit == 0))
        {
            resources.limits.get_or_insert_default().insert(name.into(), limit.clone());
            // An inherited limit implies no request.
            resources.requests.get_or_insert_default().entry(name.into()).or_insert(Quantity("0".into()));
        }
    }
    resources
}

/// A container with nothing but its resources, as in [`with_pod_limits`].
pub fn inherit_limits(container: &Container, pod: &Pod) -> Container {
    let resources = container.resources.clone().unwrap_or_default();
    Container { resources: Some(with_pod_limits(&resources, pod_level(pod))), ..Container::default() }
}

/// The pod's cgroup: the weight of its requests and, if it has pod-level resources, its limits.
pub fn pod_resources(pod: &Pod) -> Resources {
    let cpu_request = pod_level(pod).and_then(|pod_resources| request_and_limit(pod_resources, "cpu").0);
    let limit = |name| Some(pod_level(pod).and_then(|_| pod_limit(pod, name))?.saturating_add(overhead(pod, name)));
    let total = totals(pod, "requests").get("cpu").map(|total| total.milli_value());
    Resources {
        cpu_shares: shares(cpu_request.or(total).unwrap_or(0).saturating_add(overhead(pod, "cpu"))),
        cpu_quota_us: limit("cpu").map_or(0, quota_us),
        cpu_period_us: 100_000,
        memory_bytes: limit("memory").unwrap_or(0).max(0) as u64,
        ..Resources::default()
    }
}

/// The RuntimeClass overhead for a resource.
pub fn overhead(pod: &Pod, name: &str) -> i64 {
    amount(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()), name).unwrap_or(0)
}

/// The CPU quota per 100 ms period. The kernel's minimum is 1 ms.
fn quota_us(millis: i64) -> i64 {
    millis.saturating_mul(100).max(1000)
}

fn shares(millis: i64) -> u64 {
    ((millis.max(0) as u64).saturating_mul(1024) / 1000).clamp(2, 262_144)
}

/// The QoS class: `Guaranteed` (all limits set and equal to requests), `BestEffort` (nothing set) or `Burstable`.
/// Source: Kubernetes documentation on pod quality of service.
pub fn qos_class(pod: &Pod) -> &'static str {
    let Some(spec) = &pod.spec else { return "BestEffort" };
    // Pod-level resources take precedence over those of containers.
    let is_specified =
        |pod_resources: &&ResourceRequirements| pod_resources.requests.is_some() || pod_resources.limits.is_some();
    let requirements: Vec<Option<&ResourceRequirements>> = match spec.resources.as_ref().filter(is_specified) {
        Some(pod_resources) => vec![Some(pod_resources)],
        None => spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
            .map(|container| container.resources.as_ref())
            .collect(),
    };

    let is_any_set =
        |list: Option<&List>| ["cpu", "memory"].iter().any(|name| amount(list, name).is_some_and(|amount| amount > 0));
    let has_any = requirements
        .iter()
        .flatten()
        .any(|resources| is_any_set(resources.requests.as_ref()) || is_any_set(resources.limits.as_ref()));
    if !has_any {
        return "BestEffort";
    }

    let is_guaranteed = requirements.iter().all(|resources| {
        resources.is_some_and(|requirements| {
            ["cpu", "memory"].iter().all(|name| {
                let (request, limit) = request_and_limit(requirements, name);
                limit.is_some_and(|limit| limit > 0) && request == limit
            })
        })
    });
    if is_guaranteed { "Guaranteed" } else { "Burstable" }
}

/// The OOM score adjustment. Containers with smaller memory requests are killed first.
pub fn oom_score_adj(pod: &Pod, container: &Container, node: NodeCapacity) -> i32 {
    let class = pod.spec.as_ref().and_then(|spec| spec.priority_class_name.as_deref());
    match qos_class(pod) {
        _ if class == Some("system-node-critical") && super::critical::is_static(pod) => -997,
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let memory_request = |container: &Container| {
                container
                    .resources
                    .as_ref()
                    .and_then(|requirements| request_and_limit(requirements, "memory").0)
                    .unwrap_or(0)
            };
            // Pod-level requests in excess of the containers' requests are shared equally among the containers.
            let pod_request =
                pod_level(pod).and_then(|requirements| request_and_limit(requirements, "memory").0).unwrap_or(0);
            let unassigned = containers(pod).map(memory_request).fold(pod_request, i64::saturating_sub).max(0);
            let request = memory_request(container).saturating_add(unassigned / containers(pod).count().max(1) as i64);
            let per_mille = if node.memory_bytes > 0 { request.saturating_mul(1000) / node.memory_bytes } else { 0 };
            (1000 - per_mille).clamp(3, 999) as i32
        }
    }
}

/// The value of a `resourceFieldRef`, divided by the divisor and rounded up. An unset limit defaults to the node's
/// amount.
pub fn resource_field(
    container: &Container,
    resource: &str,
    divisor: Option<&Quantity>,
    node: NodeCapacity,
) -> Result<String, String> {
    let requirements = container.resources.as_ref();
    let (kind, name) = resource.split_once('.').unwrap_or(("", resource));
    let node_amount = match name {
        "cpu" => node.cpu_millis,
        "memory" => node.memory_bytes,
        "ephemeral-storage" => node.ephemeral_storage_bytes,
        other if other.starts_with("hugepages-") => 0,
        _ => return Err(format!("unsupported container resource: {resource}")),
    };

    let value = match kind {
        "limits" => {
            requirements.and_then(|requirements| amount(requirements.limits.as_ref(), name)).unwrap_or(node_amount)
        }
        "requests" => requirements.and_then(|requirements| request_and_limit(requirements, name).0).unwrap_or(0),
        _ => return Err(format!("unsupported container resource: {resource}")),
    };

    let divisor =
        match divisor.map(|divisor| Parsed::parse(&divisor.0)).transpose().map_err(|error| error.to_string())? {
            Some(divisor) if !divisor.is_zero() => divisor,
            _ => Parsed::from_units(1, skiff_types::quantity::Format::Decimal),
        };
    let divisor = if name == "cpu" { divisor.milli_value() } else { divisor.value() };
    Ok((value.max(0) as u64).div_ceil(divisor.max(1) as u64).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(resources: skiff_json::Value) -> Container {
        skiff_json::from_value(json!({"name": "c", "resources": resources})).unwrap()
    }

    #[test]
    fn resources_become_cgroup_limits() {
        for (resources, shares, quota, memory) in [
            (json!({}), 2, 0, 0),
            (json!({"requests": {"cpu": "250m", "memory": "64Mi"}}), 256, 0, 0),
            (json!({"limits": {"cpu": "2", "memory": "64Mi"}}), 2048, 200_000, 64 << 20),
            (json!({"limits": {"cpu": "1m"}}), 2, 1000, 0),
        ] {
            let actual = container_resources(&container(resources.clone()));
            assert_eq!(
                (actual.cpu_shares, actual.cpu_quota_us, actual.memory_bytes),
                (shares, quota, memory),
                "{resources}"
            );
        }
    }

    #[test]
    fn pod_cpu_weight_follows_requests() {
        for (init, policy, expected) in [("500m", None, 1024), ("2", None, 2048), ("500m", Some("Always"), 1536)] {
            let init = json!({"restartPolicy": policy, "resources": {"requests": {"cpu": init}}});
            let pod =
                json!({"spec": {"initContainers": [init], "containers": [{"resources": {"requests": {"cpu": "1"}}}]}});
            assert_eq!(pod_resources(&skiff_json::from_value(pod).unwrap()).cpu_shares, expected, "{init}");
        }
    }

    #[test]
    fn qos_class_follows_requests_and_limits() {
        for (resources, expected) in [
            (json!({}), "BestEffort"),
            (json!({"requests": {"cpu": "1"}}), "Burstable"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}), "Burstable"),
        ] {
            let pod: Pod =
                skiff_json::from_value(json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}))
                    .unwrap();
            assert_eq!(qos_class(&pod), expected, "{pod:?}");
        }
    }

    #[test]
    fn resource_fields_are_scaled_by_their_divisor() {
        let node = NodeCapacity { cpu_millis: 4000, memory_bytes: 8 << 30, ephemeral_storage_bytes: 0 };
        let own = container(json!({"limits": {"cpu": "1500m", "memory": "100Mi"}}));

        let check = |container: &Container, resource: &str, divisor: &str, expected: &str| {
            let divisor = Quantity(divisor.into());
            assert_eq!(
                resource_field(container, resource, Some(&divisor), node).unwrap_or_default(),
                expected,
                "{resource}"
            );
        };

        check(&own, "limits.cpu", "1", "2");
        check(&own, "limits.cpu", "1m", "1500");
        check(&own, "requests.memory", "1Mi", "100");
        check(&own, "limits.memory", "0", "104857600");
        check(&container(json!({})), "limits.cpu", "1", "4");
        check(&container(json!({})), "requests.cpu", "1", "0");
        check(&own, "limits.wood", "1", "");
    }
}

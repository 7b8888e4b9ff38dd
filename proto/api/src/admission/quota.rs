//! ResourceQuota admission: computes an object's usage and checks it against the quota.
//!
//! Source: Kubernetes documentation, "Resource Quotas".

use crate::registry::Kind;
use skiff_json::{Map, Value, json};
use skiff_objects::messages::EXCEEDED_QUOTA;
use skiff_objects::pod_resources::pod_total;
use skiff_objects::pod_resources::qos_class;
use skiff_objects::quota::{QuotaRules, Usage, as_value};
use skiff_types::meta;
use skiff_types::quantity::{Format, Quantity};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

skiff_types::message_error! {
    /// A write that a ResourceQuota does not allow.
    QuotaExceeded
}

/// Resources that every container must specify once a quota limits them.
const COMPUTE: [&str; 6] = ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// The most devices that one allocation can hold, which is what a request for all devices is charged.
const ALLOCATED_DEVICES_MAX: i64 = 32;

fn one() -> Quantity {
    Quantity::from_units(1, Format::Decimal)
}

/// An object's usage: its count, plus kind-specific resources.
pub fn usage(kind: &Kind, object: &Value) -> Usage {
    let mut used = Usage::from([(format!("count/{}", kind.qualified_resource()), one())]);
    kind.rules.usage(object, &mut used);
    used
}

/// Counts the object under a name.
pub(crate) fn count(used: &mut Usage, name: &str) {
    used.insert(name.into(), one());
}

/// The pod with the resources that count against quota. During a resize that is the larger of the allocated and
/// requested values, or the allocated one if the resize is infeasible (Kubernetes documentation, "Resize CPU and Memory
/// Resources assigned to Containers").
fn with_effective_resources(pod: &Value) -> Cow<'_, Value> {
    let is_infeasible = meta::list_at(pod, &["status", "conditions"]).iter().any(|condition| {
        meta::str_at(condition, &["type"]) == "PodResizePending" && meta::str_at(condition, &["reason"]) == "Infeasible"
    });

    let mut effective = Cow::Borrowed(pod);
    for (list, statuses) in [("containers", "containerStatuses"), ("initContainers", "initContainerStatuses")] {
        for (i, container) in meta::list_at(pod, &["spec", list]).iter().enumerate() {
            let name = meta::str_at(container, &["name"]);
            let mut candidates = meta::list_at(pod, &["status", statuses]).iter();
            let Some(status) = candidates.find(|status| meta::str_at(status, &["name"]) == name) else { continue };

            for (key, status_path) in [("requests", &["allocatedResources"][..]), ("limits", &["resources", "limits"])]
            {
                for (resource, actual) in meta::map_at(status, status_path).into_iter().flatten() {
                    let requested =
                        meta::at(container, &["resources", key, resource]).filter(|requested| *requested != actual);
                    let amounts = requested.and_then(Quantity::from_value).zip(Quantity::from_value(actual));
                    if amounts.is_some_and(|(requested, actual)| is_infeasible || actual > requested) {
                        effective.to_mut()["spec"][list][i]["resources"][key][resource] = actual.clone();
                    }
                }
            }
        }
    }

    effective
}

/// A pod's total `requests` or `limits` with the overhead of its RuntimeClass. An absent limit stays absent.
pub fn total_with_overhead(pod: &Value, key: &str) -> Usage {
    let mut total = pod_total(pod, key);
    for (name, overhead) in amounts(pod, &["spec", "overhead"]) {
        if key == "requests" || total.get(&name).is_some_and(|limit| !limit.is_zero()) {
            add(&mut total, name, overhead);
        }
    }
    total
}

fn add(used: &mut Usage, name: String, amount: Quantity) {
    used.entry(name).and_modify(|sum| *sum = *sum + amount).or_insert(amount);
}

pub(crate) fn pod_usage(pod: &Value, used: &mut Usage) {
    let pod = &*with_effective_resources(pod);
    for (name, amount) in total_with_overhead(pod, "requests") {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-") {
            used.insert(name.clone(), amount);
        }
        used.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in total_with_overhead(pod, "limits") {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") {
            used.insert(format!("limits.{name}"), amount);
        }
    }
}

pub(crate) fn service_usage(service: &Value, used: &mut Usage) {
    let kind = meta::str_at(service, &["spec", "type"]);
    let allocates_node_ports = meta::at(service, &["spec", "allocateLoadBalancerNodePorts"]) != Some(&json!(false));
    let has_node_port =
        |port: &&Value| allocates_node_ports || port["nodePort"].as_i64().is_some_and(|number| number != 0);

    if matches!(kind, "NodePort" | "LoadBalancer") {
        let ports = meta::list_at(service, &["spec", "ports"]).iter().filter(has_node_port).count() as i64;
        used.insert("services.nodeports".into(), Quantity::from_units(ports, Format::Decimal));
    }
    if kind == "LoadBalancer" {
        used.insert("services.loadbalancers".into(), one());
    }
}

/// The most devices of each class that a ResourceClaim can be allocated.
pub(crate) fn device_usage(claim: &Value, used: &mut Usage) {
    for request in meta::list_at(claim, &["spec", "devices", "requests"]) {
        let mut max_by_class = BTreeMap::<&str, i64>::new();
        for alternative in meta::list_at(request, &["firstAvailable"]).iter().chain(request.get("exactly")) {
            let count = match meta::str_at(alternative, &["allocationMode"]) {
                "All" => ALLOCATED_DEVICES_MAX,
                _ => meta::i64_at(alternative, &["count"]).unwrap_or(1),
            };
            let class_max = max_by_class.entry(meta::str_at(alternative, &["deviceClassName"])).or_default();
            *class_max = count.max(*class_max);
        }

        for (class, count) in max_by_class {
            let count = Quantity::from_units(count, Format::Decimal);
            add(used, format!("{class}.deviceclass.resource.k8s.io/devices"), count);
            add(used, format!("requests.deviceclass.resource.kubernetes.io/{class}"), count);
        }
    }
}

pub(crate) fn claim_usage(claim: &Value, used: &mut Usage) {
    let requested = Quantity::from_value(&claim["spec"]["resources"]["requests"]["storage"]);
    // Lowering the request does not return what an expansion has taken.
    let allocated = Quantity::from_value(&claim["status"]["allocatedResources"]["storage"]);
    let storage = if allocated > requested { allocated } else { requested };
    let storage = storage.map(|bytes| Quantity::from_units(bytes.value(), bytes.format()));

    if let Some(storage) = &storage {
        used.insert("requests.storage".into(), *storage);
    }

    let legacy_class = meta::annotation(claim, "volume.beta.kubernetes.io/storage-class");
    let class = legacy_class.unwrap_or(meta::str_at(claim, &["spec", "storageClassName"]));
    if !class.is_empty() {
        let class_resource = |resource: &str| format!("{class}.storageclass.storage.k8s.io/{resource}");
        used.insert(class_resource("persistentvolumeclaims"), one());
        if let Some(storage) = storage {
            used.insert(class_resource("requests.storage"), storage);
        }
    }
}

/// Whether an object matches a quota's scopes. Among built-in kinds, only pods and PVCs have scopes.
pub fn in_scope(quota: &Value, kind: &Kind, object: &Value) -> bool {
    let scopes = meta::list_at(quota, &["spec", "scopes"]).iter().filter_map(Value::as_str);
    let simple_scopes = scopes.map(|scope| (scope, "Exists", &[][..]));
    let selected = meta::list_at(quota, &["spec", "scopeSelector", "matchExpressions"]).iter().map(|expression| {
        (
            meta::str_at(expression, &["scopeName"]),
            meta::str_at(expression, &["operator"]),
            meta::list_at(expression, &["values"]),
        )
    });

    simple_scopes
        .chain(selected)
        .all(|(scope, operator, values)| kind.rules.is_in_scope(object, scope, operator, values))
}

pub(crate) fn pod_in_scope(pod: &Value, scope: &str, operator: &str, values: &[Value]) -> bool {
    let is_set = |path: &[&str]| meta::at(pod, path).is_some_and(|value| !value.is_null());
    match scope {
        "Terminating" => is_set(&["spec", "activeDeadlineSeconds"]),
        "NotTerminating" => !is_set(&["spec", "activeDeadlineSeconds"]),
        "BestEffort" => qos_class(pod) == "BestEffort",
        "NotBestEffort" => qos_class(pod) != "BestEffort",
        "PriorityClass" => is_of_class(&[meta::str_at(pod, &["spec", "priorityClassName"])], operator, values),
        "CrossNamespacePodAffinity" => crosses_namespaces(meta::at(pod, &["spec", "affinity"])),
        _ => false,
    }
}

/// A PVC is in the scope of its current and target classes.
pub(crate) fn claim_in_scope(claim: &Value, scope: &str, operator: &str, values: &[Value]) -> bool {
    let classes = [
        &["spec", "volumeAttributesClassName"][..],
        &["status", "currentVolumeAttributesClassName"],
        &["status", "modifyVolumeStatus", "targetVolumeAttributesClassName"],
    ];
    let classes = classes.map(|path| meta::str_at(claim, path));
    scope == "VolumeAttributesClass" && is_of_class(&classes, operator, values)
}

/// Whether any of these classes matches. An empty name means no class.
fn is_of_class(classes: &[&str], operator: &str, values: &[Value]) -> bool {
    let is_listed = |class: &&str| values.iter().any(|value| value == class);
    let mut named_classes = classes.iter().filter(|class| !class.is_empty());
    match operator {
        "In" => named_classes.any(is_listed),
        "NotIn" => named_classes.clone().next().is_none() || named_classes.any(|class| !is_listed(class)),
        "DoesNotExist" => named_classes.next().is_none(),
        _ => named_classes.next().is_some(),
    }
}

/// Whether a pod's affinity selects pods in other namespaces.
fn crosses_namespaces(affinity: Option<&Value>) -> bool {
    match affinity {
        Some(Value::Object(map)) => map.iter().any(|(key, value)| {
            key == "namespaceSelector" && !value.is_null()
                || key == "namespaces" && value.as_array().is_some_and(|namespaces| !namespaces.is_empty())
                || crosses_namespaces(Some(value))
        }),
        Some(Value::Array(list)) => list.iter().any(|value| crosses_namespaces(Some(value))),
        _ => false,
    }
}

fn amounts(quota: &Value, path: &[&str]) -> Usage {
    let map = meta::map_at(quota, path).into_iter().flat_map(Map::iter);
    map.filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value)?))).collect()
}

fn format_amounts(amounts: &Usage, names: &[&String]) -> String {
    let parts =
        names.iter().map(|name| format!("{name}={}", amounts.get(*name).map(Quantity::to_string).unwrap_or_default()));
    parts.collect::<Vec<_>>().join(",")
}

/// Checks a write from `old` (`None` for a create) to `new` against one quota. Returns the updated quota if usage
/// changes, or an error if it is exceeded. A quota whose status is not computed yet imposes no limit.
pub fn charge(quota: &Value, kind: &Kind, new: &Value, old: Option<&Value>) -> Result<Option<Value>, QuotaExceeded> {
    let hard = amounts(quota, &["status", "hard"]);
    let mut delta = usage(kind, new);
    let limited_resources: Vec<String> = delta.keys().filter(|name| hard.contains_key(*name)).cloned().collect();
    let limits_compute = kind.rules.runs_containers() && COMPUTE.iter().any(|name| hard.contains_key(*name));
    let is_limited = !limited_resources.is_empty() || limits_compute;
    if !is_limited || !in_scope(quota, kind, new) {
        return Ok(None);
    }

    let name = meta::name(quota);
    if kind.rules.runs_containers() && old.is_none() {
        let missing = unspecified_resources(&hard, new);
        if !missing.is_empty() {
            return Err(format!("failed quota: {name}: must specify {}", missing.join("; ")).into());
        }
    }

    let used = amounts(quota, &["status", "used"]);
    let unknown: Vec<&str> =
        limited_resources.iter().filter(|name| !used.contains_key(*name)).map(String::as_str).collect();
    if !unknown.is_empty() {
        return Err(format!("status unknown for quota: {name}, resources: {}", unknown.join(",")).into());
    }

    // An object that enters the quota's scope counts in full.
    let old_in_scope = old.filter(|old| in_scope(quota, kind, old));
    for (resource, old_amount) in old_in_scope.map(|old| usage(kind, old)).unwrap_or_default() {
        if let Some(new_amount) = delta.remove(&resource) {
            delta.insert(resource, new_amount - old_amount);
        }
    }
    delta.retain(|name, amount| hard.contains_key(name) && amount.sign() == std::cmp::Ordering::Greater);

    let mut new_usage = used.clone();
    for (name, amount) in &delta {
        if let Some(old) = used.get(name) {
            new_usage.insert(name.clone(), *old + *amount);
        }
    }

    let exceeded: Vec<&String> = delta
        .keys()
        .filter(|name| new_usage.get(*name).zip(hard.get(*name)).is_some_and(|(usage, limit)| usage > limit))
        .collect();
    if !exceeded.is_empty() {
        return Err(format!(
            "{EXCEEDED_QUOTA}{name}, requested: {}, used: {}, limited: {}",
            format_amounts(&delta, &exceeded),
            format_amounts(&used, &exceeded),
            format_amounts(&hard, &exceeded)
        )
        .into());
    }

    if delta.is_empty() {
        return Ok(None);
    }
    let mut charged = quota.clone();
    charged["status"]["used"] = as_value(&new_usage);
    Ok(Some(charged))
}

/// Lists the containers that omit a resource that the quota limits: `requests.cpu for: a,b`.
fn unspecified_resources(hard: &Usage, pod: &Value) -> Vec<String> {
    let is_set_for_pod =
        |key| meta::map_at(pod, &["spec", "resources", key]).is_some_and(|amounts| !amounts.is_empty());
    if is_set_for_pod("requests") || is_set_for_pod("limits") {
        return Vec::new();
    }

    let mut missing: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for list in ["containers", "initContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            for name in COMPUTE.iter().filter(|name| hard.contains_key(**name)) {
                let path = match name.split_once('.') {
                    Some((section, resource)) => ["resources", section, resource],
                    None => ["resources", "requests", name],
                };
                if meta::at(container, &path).is_none() {
                    missing.entry(name).or_default().insert(meta::str_at(container, &["name"]).to_string());
                }
            }
        }
    }
    missing
        .iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.iter().cloned().collect::<Vec<_>>().join(",")))
        .collect()
}

impl QuotaRules for Kind {
    fn usage(&self, object: &Value) -> Usage {
        usage(self, object)
    }

    fn is_in_scope(&self, quota: &Value, object: &Value) -> bool {
        in_scope(quota, self, object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    fn quota(hard: Value, used: Value) -> Value {
        json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
    }

    fn check(quota: &Value, resource: &str, object: Value, expected: Result<Option<Value>, &str>) {
        let kind = kinds::by_resource("", "v1", resource).expect(resource);
        let after = charge(quota, &kind, &object, None).map(|q| q.map(|q| q["status"]["used"].clone()));
        assert_eq!(after.map_err(String::from), expected.map_err(String::from));
    }

    #[test]
    fn an_update_into_a_scope_is_charged_in_full() {
        let mut full = quota(json!({"pods": "1"}), json!({"pods": "1"}));
        full["spec"]["scopes"] = json!(["Terminating"]);
        let pods = kinds::by_resource("", "v1", "pods").expect("pods");
        let old = json!({"spec": {}});
        let new = json!({"spec": {"activeDeadlineSeconds": 5}});

        assert!(charge(&full, &pods, &new, Some(&old)).is_err_and(|error| error.0.starts_with("exceeded quota")));
        assert_eq!(charge(&full, &pods, &new, Some(&new)), Ok(None));
    }

    #[test]
    fn pods_are_in_the_scopes_that_describe_them() {
        let check = |spec: Value, expected: &[&str]| {
            let scopes = [
                "Terminating",
                "NotTerminating",
                "BestEffort",
                "NotBestEffort",
                "PriorityClass",
                "CrossNamespacePodAffinity",
            ];
            let found = scopes.into_iter().filter(|scope| pod_in_scope(&json!({"spec": spec}), scope, "Exists", &[]));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{spec}");
        };

        let with_affinity = |term: Value| json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        check(json!({"activeDeadlineSeconds": 5}), &["Terminating", "BestEffort"]);
        check(json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]}), &["NotTerminating", "NotBestEffort"]);
        check(json!({"priorityClassName": "high"}), &["NotTerminating", "BestEffort", "PriorityClass"]);
        check(with_affinity(json!({"topologyKey": "k"})), &["NotTerminating", "BestEffort"]);
        check(
            with_affinity(json!({"namespaces": ["other"]})),
            &["NotTerminating", "BestEffort", "CrossNamespacePodAffinity"],
        );
    }

    #[test]
    fn claims_are_in_the_scope_of_their_classes() {
        let claim = |spec: &str, current: &str| json!({"spec": {"volumeAttributesClassName": spec}, "status": {"currentVolumeAttributesClassName": current}});
        let check = |claim: &Value, operator: &str, values: &[&str], expected: bool| {
            let values: Vec<Value> = values.iter().map(|value| json!(value)).collect();
            let found = claim_in_scope(claim, "VolumeAttributesClass", operator, &values);
            assert_eq!(found, expected, "{claim} {operator} {values:?}");
        };

        for (desired_class, current_class) in [("gold", "gold"), ("gold", ""), ("silver", "gold")] {
            check(&claim(desired_class, current_class), "In", &["gold"], true);
        }

        check(&claim("silver", ""), "In", &["gold"], false);
        check(&claim("silver", ""), "NotIn", &["gold"], true);
        check(&claim("", ""), "NotIn", &["gold"], true);
        check(&claim("", ""), "DoesNotExist", &[], true);
        check(&claim("silver", ""), "Exists", &[], true);

        assert!(!claim_in_scope(&claim("gold", ""), "BestEffort", "Exists", &[]));
    }

    #[test]
    fn pending_resize_counts_the_larger_value() {
        for (requested, allocated, reason, expected) in
            [("2", "1", "", "2"), ("1", "2", "", "2"), ("2", "1", "Deferred", "2"), ("9", "1", "Infeasible", "1")]
        {
            let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": requested}}}]}, "status": {
                "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": allocated}}]}});
            let mut used = Usage::new();
            pod_usage(&pod, &mut used);
            assert_eq!(used["requests.cpu"].to_string(), expected, "{requested} {allocated} {reason}");
        }
    }

    #[test]
    fn charges_usage_against_quota() {
        let unused = quota(json!({"secrets": "1"}), json!({"secrets": "0"}));
        check(&unused, "secrets", json!({}), Ok(Some(json!({"secrets": "1"}))));
        check(&unused, "configmaps", json!({}), Ok(None));

        let full = quota(json!({"secrets": "1"}), json!({"secrets": "1"}));
        check(
            &full,
            "secrets",
            json!({}),
            Err("exceeded quota: q, requested: secrets=1, used: secrets=1, limited: secrets=1"),
        );

        let cpu = quota(json!({"requests.cpu": "1"}), json!({"requests.cpu": "0"}));
        let pod = |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        check(&cpu, "pods", pod(json!({})), Err("failed quota: q: must specify requests.cpu for: c"));
        check(&cpu, "pods", pod(json!({"requests": {"cpu": "250m"}})), Ok(Some(json!({"requests.cpu": "250m"}))));

        let uncounted = json!({"metadata": {"name": "q"}, "spec": {"hard": {"secrets": "0"}}, "status": {}});
        check(&uncounted, "secrets", json!({}), Ok(None));
    }

    #[test]
    fn every_form_of_a_request_is_charged() {
        let check = |group: &str, resource: &str, object: &Value, name: &str, expected: &str| {
            let used = usage(&kinds::by_resource(group, "v1", resource).expect(resource), object);
            assert_eq!(used.get(name).map(Quantity::to_string).unwrap_or_default(), expected, "{name}");
        };

        let gpus = |count: i64| json!({"deviceClassName": "gpu", "count": count});
        let all_nics = json!({"deviceClassName": "nic", "allocationMode": "All"});
        let claim = json!({"spec": {"devices": {"requests": [{"exactly": gpus(2)}, {"firstAvailable": [gpus(4), all_nics, gpus(1)]}]}}});
        check("resource.k8s.io", "resourceclaims", &claim, "gpu.deviceclass.resource.k8s.io/devices", "6");
        check("resource.k8s.io", "resourceclaims", &claim, "requests.deviceclass.resource.kubernetes.io/nic", "32");

        let resources = json!({"requests": {"cpu": "1", "hugepages-2Mi": "4Mi"}, "limits": {"cpu": "2"}});
        let pod =
            json!({"spec": {"overhead": {"cpu": "1", "memory": "1Mi"}, "containers": [{"resources": resources}]}});
        for (name, expected) in
            [("cpu", "2"), ("limits.cpu", "3"), ("memory", "1Mi"), ("limits.memory", ""), ("hugepages-2Mi", "4Mi")]
        {
            check("", "pods", &pod, name, expected);
        }

        let ports = json!([{"port": 1, "nodePort": 30001}, {"port": 2}]);
        let service = json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports}});
        check("", "services", &service, "services.nodeports", "1");

        let mut claim = json!({"spec": {"resources": {"requests": {"storage": "1500m"}}}});
        check("", "persistentvolumeclaims", &claim, "requests.storage", "2");
        meta::set_annotation(&mut claim, "volume.beta.kubernetes.io/storage-class", "ssd");
        claim["status"] = json!({"allocatedResources": {"storage": "1Gi"}});
        check("", "persistentvolumeclaims", &claim, "ssd.storageclass.storage.k8s.io/requests.storage", "1Gi");
    }

    #[test]
    fn pod_level_resources_stand_in_for_those_of_containers() {
        let pod = json!({"spec": {"resources": {"requests": {"cpu": "1"}}, "containers": [{"name": "c"}]}});
        check(&quota(json!({"cpu": "1"}), json!({"cpu": "0"})), "pods", pod, Ok(Some(json!({"cpu": "1"}))));
    }
}

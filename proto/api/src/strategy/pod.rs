//! Pod create and update strategy (server-set fields): initial phase, QoS class, scheduling gate condition and grace
//! period.

use super::set_or_remove;
use skiff_json::{Map, Value, json};
use skiff_objects::pod_resources::qos_class;
use skiff_types::meta;

pub(crate) fn create(object: &mut Value) {
    let mut status = Map::new();
    status.insert("phase".into(), "Pending".into());
    status.insert("qosClass".into(), qos_class(object).into());
    if !meta::list_at(object, &["spec", "schedulingGates"]).is_empty() {
        status.insert(
            "conditions".into(),
            json!([{
                "type": "PodScheduled",
                "status": "False",
                "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastTransitionTime": meta::at(object, &["metadata", "creationTimestamp"]),
            }]),
        );
    }
    set_or_remove(object, "status", Some(Value::Object(status)));

    merge_label_keys(object);
    copy_app_armor_annotations(object);
}

/// The key of a container's AppArmor annotation, without the container's name.
pub(crate) const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The field value equivalent to a seccomp or AppArmor annotation.
pub(crate) fn profile_of_annotation(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        other => Some(json!({"type": "Localhost", "localhostProfile": other.strip_prefix("localhost/")?})),
    }
}

/// A container without an AppArmor profile gets the one of its annotation, unless the pod has the same.
fn copy_app_armor_annotations(object: &mut Value) {
    const FIELD: [&str; 2] = ["securityContext", "appArmorProfile"];
    let has_app_armor = |annotations: &Map| annotations.keys().any(|key| key.starts_with(APP_ARMOR_PREFIX));
    let Some(annotations) = meta::annotations(object).filter(|annotations| has_app_armor(annotations)).cloned() else {
        return;
    };
    if meta::str_at(object, &["spec", "os", "name"]) == "windows" {
        return;
    }

    let pod_profile = object.get("spec").and_then(|spec| meta::at(spec, &FIELD)).cloned();
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in object.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let annotation = annotations.get(&format!("{APP_ARMOR_PREFIX}{}", meta::str_at(container, &["name"])));
            let well_formed =
                annotation.and_then(Value::as_str).filter(|text| *text != "localhost/" && text.trim() == *text);
            let profile = well_formed.and_then(profile_of_annotation);
            if profile.is_some() && profile != pod_profile && meta::at(container, &FIELD).is_none() {
                super::set_member(container, FIELD[0], FIELD[1], profile);
            }
        }
    }
}

/// Adds the `matchLabelKeys` of pod affinity terms and spread constraints to their selectors, using the pod's label
/// values.
fn merge_label_keys(object: &mut Value) {
    let labels = meta::labels(object).cloned().unwrap_or_default();
    for constraint in
        object.pointer_mut("/spec/topologySpreadConstraints").and_then(Value::as_array_mut).into_iter().flatten()
    {
        merge_term(constraint, &labels);
    }

    let Some(affinity) = object.pointer_mut("/spec/affinity").and_then(Value::as_object_mut) else { return };
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(rules) = affinity.get_mut(kind).and_then(Value::as_object_mut) else { continue };
        for list in
            ["requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"]
        {
            for term in rules.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                let is_weighted = term.get("podAffinityTerm").is_some();
                let term = if is_weighted { term.get_mut("podAffinityTerm") } else { Some(term) };
                if let Some(term) = term {
                    merge_term(term, &labels);
                }
            }
        }
    }
}

fn merge_term(term: &mut Value, labels: &Map) {
    let keys = |name: &str| {
        meta::list_at(term, &[name]).iter().filter_map(Value::as_str).map(str::to_string).collect::<Vec<_>>()
    };
    let matching_keys = keys("matchLabelKeys");
    let mismatching_keys = keys("mismatchLabelKeys");
    let Some(selector) = term.get_mut("labelSelector").and_then(Value::as_object_mut) else { return };

    for (keys, operator) in [(matching_keys, "In"), (mismatching_keys, "NotIn")] {
        for key in keys {
            let Some(value) = labels.get(&key) else { continue };
            let list = selector.entry("matchExpressions").or_insert_with(|| json!([]));
            if let Some(list) = list.as_array_mut() {
                list.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
}

/// The grace period in seconds: the requested one, or else the pod's. Unscheduled and terminated pods are deleted
/// immediately.
pub(crate) fn grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    let is_unscheduled = meta::str_at(pod, &["spec", "nodeName"]).is_empty();
    let is_terminated = matches!(meta::str_at(pod, &["status", "phase"]), "Failed" | "Succeeded");
    if is_unscheduled || is_terminated {
        return 0;
    }
    let spec_grace = || meta::i64_at(pod, &["spec", "terminationGracePeriodSeconds"]);
    let period = requested.or_else(spec_grace).unwrap_or(30);
    // A negative period means the shortest graceful deletion.
    if period < 0 { 1 } else { period }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let pod = |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        for (resources, expected) in [
            (json!({}), "BestEffort"),
            (json!({"requests": {"cpu": "0"}}), "BestEffort"),
            (json!({"requests": {"cpu": "1"}}), "Burstable"),
            (json!({"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "1000m", "memory": "1"}}), "Guaranteed"),
            (json!({"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "2", "memory": "1"}}), "Burstable"),
            (json!({"limits": {"example.com/gpu": "2"}}), "BestEffort"),
        ] {
            assert_eq!(qos_class(&pod(resources.clone())), expected, "{resources}");
        }
    }
}

//! LimitRange admission: default requests and limits, and minimum and maximum bounds.
//!
//! Source: Kubernetes documentation, "Limit Ranges".

use skiff_json::{Map, Value, json};
use skiff_objects::pod_resources::{Amounts, amounts, pod_total};
use skiff_types::meta;

/// Records on a pod which values a LimitRange set.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

fn items<'a>(range: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    meta::list_at(range, &["spec", "limits"]).iter().filter(move |limit| meta::str_at(limit, &["type"]) == kind)
}

/// Applies a LimitRange's defaults to a new pod's containers, and records that in an annotation.
pub fn fill(pod: &mut Value, range: &Value) {
    let mut limits = Map::new();
    let mut requests = Map::new();
    for item in items(range, "Container") {
        limits.extend(meta::map_at(item, &["default"]).cloned().unwrap_or_default());
        requests.extend(meta::map_at(item, &["defaultRequest"]).cloned().unwrap_or_default());
    }

    let mut notes = Vec::new();
    for (list, role) in [("containers", "container"), ("initContainers", "init container")] {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let name = meta::str_at(container, &["name"]).to_string();
            for (key, defaults, noun) in [("requests", &requests, "request"), ("limits", &limits, "limit")] {
                let defaulted = fill_amounts(container, key, defaults);
                if !defaulted.is_empty() {
                    notes.push(format!("{} {noun} for {role} {name}", defaulted.join(", ")));
                }
            }
        }
    }

    if !notes.is_empty() {
        meta::set_annotation(pod, ANNOTATION, &format!("LimitRanger plugin set: {}", notes.join("; ")));
    }
}

/// Returns the sorted names of the resources that were defaulted.
fn fill_amounts(container: &mut Value, key: &str, defaults: &Map) -> Vec<String> {
    let mut missing: Vec<String> = defaults
        .keys()
        .filter(|name| meta::at(container, &["resources", key, name.as_str()]).is_none())
        .cloned()
        .collect();
    missing.sort();
    if missing.is_empty() || !container.is_object() {
        return Vec::new();
    }

    for path in [&[][..], &[key][..]] {
        let resources = &mut container["resources"];
        let target = path.iter().fold(resources, |parent, key| &mut parent[*key]);
        if !target.is_object() {
            *target = json!({});
        }
    }

    for name in &missing {
        container["resources"][key][name] = defaults[name].clone();
    }
    missing
}

/// The violations of `range` by a pod or PVC.
pub fn violations(object: &Value, range: &Value) -> Vec<String> {
    let mut violations = Vec::new();
    if meta::kind(object) == "PersistentVolumeClaim" {
        let resources = meta::at(object, &["spec", "resources"]).unwrap_or(&Value::Null);
        let requests = amounts(resources, "requests");
        for item in items(range, "PersistentVolumeClaim") {
            let bounds = Bounds { kind: "PersistentVolumeClaim", requests: &requests, limits: &Amounts::new() };
            bounds.min(item, &mut violations);
            bounds.max_request(item, &mut violations);
        }
        return violations;
    }

    for item in meta::list_at(range, &["spec", "limits"]) {
        match meta::str_at(item, &["type"]) {
            "Container" => {
                for list in ["containers", "initContainers"] {
                    for container in meta::list_at(object, &["spec", list]) {
                        let resources = container.get("resources").unwrap_or(&Value::Null);
                        let requests = amounts(resources, "requests");
                        let limits = amounts(resources, "limits");
                        Bounds { kind: "Container", requests: &requests, limits: &limits }.check(item, &mut violations);
                    }
                }
            }
            "Pod" => {
                let requests = pod_total(object, "requests");
                let limits = pod_total(object, "limits");
                Bounds { kind: "Pod", requests: &requests, limits: &limits }.check(item, &mut violations);
            }
            _ => {}
        }
    }
    violations
}

/// One object's requests and limits, to check against a LimitRange item.
struct Bounds<'a> {
    kind: &'a str,
    requests: &'a Amounts,
    limits: &'a Amounts,
}

impl Bounds<'_> {
    fn check(&self, item: &Value, violations: &mut Vec<String>) {
        self.min(item, violations);
        self.max(item, violations);
        self.ratio(item, violations);
    }

    fn min(&self, item: &Value, violations: &mut Vec<String>) {
        for (name, min) in amounts(item, "min") {
            let prefix = format!("minimum {name} usage per {} is {min}", self.kind);
            match self.requests.get(&name) {
                None => violations.push(format!("{prefix}.  No request is specified")),
                Some(request) if *request < min => violations.push(format!("{prefix}, but request is {request}")),
                Some(_) => match self.limits.get(&name) {
                    Some(limit) if *limit < min => violations.push(format!("{prefix}, but limit is {limit}")),
                    _ => {}
                },
            }
        }
    }

    fn max(&self, item: &Value, violations: &mut Vec<String>) {
        for (name, max) in amounts(item, "max") {
            let prefix = format!("maximum {name} usage per {} is {max}", self.kind);
            match self.limits.get(&name) {
                None => violations.push(format!("{prefix}.  No limit is specified")),
                Some(limit) if *limit > max => violations.push(format!("{prefix}, but limit is {limit}")),
                Some(_) => match self.requests.get(&name) {
                    Some(request) if *request > max => violations.push(format!("{prefix}, but request is {request}")),
                    _ => {}
                },
            }
        }
    }

    fn max_request(&self, item: &Value, violations: &mut Vec<String>) {
        for (name, max) in amounts(item, "max") {
            let prefix = format!("maximum {name} usage per {} is {max}", self.kind);
            match self.requests.get(&name) {
                None => violations.push(format!("{prefix}.  No request is specified")),
                Some(request) if *request > max => violations.push(format!("{prefix}, but request is {request}")),
                Some(_) => {}
            }
        }
    }

    fn ratio(&self, item: &Value, violations: &mut Vec<String>) {
        for (name, max_ratio) in amounts(item, "maxLimitRequestRatio") {
            let prefix = format!("{name} max limit to request ratio per {} is {max_ratio}", self.kind);
            let Some(request) = self.requests.get(&name).filter(|request| !request.is_zero()) else {
                violations.push(format!("{prefix}, which needs a request above 0"));
                continue;
            };
            let Some(limit) = self.limits.get(&name).filter(|limit| !limit.is_zero()) else {
                violations.push(format!("{prefix}, which needs a limit above 0"));
                continue;
            };
            let ratio = limit.ratio(request);
            if ratio > max_ratio.milli_value() as f64 / 1000.0 {
                violations.push(format!("{prefix}, but provided ratio is {ratio:.6}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(resources: Value) -> Value {
        json!({"kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "resources": resources}]}})
    }

    #[test]
    fn applies_defaults_to_unset_resources() {
        let range = json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "1", "memory": "1Gi"}}]}});
        let mut filled = pod(json!({"requests": {"cpu": "2"}}));
        fill(&mut filled, &range);

        assert_eq!(
            filled.pointer("/spec/containers/0/resources"),
            Some(&json!({"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"cpu": "1"}}))
        );

        let annotation = "LimitRanger plugin set: memory request for container c; cpu limit for container c";
        assert_eq!(meta::annotation(&filled, ANNOTATION), Some(annotation));

        let filled_once = filled.clone();
        fill(&mut filled, &range);
        assert_eq!(filled, filled_once);
    }

    #[test]
    fn reports_every_violated_bound() {
        let range = json!({"spec": {"limits": [
            {"type": "Container", "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "2"}},
            {"type": "Pod", "min": {"cpu": "1"}}]}});
        let check = |resources: Value, expected: &[&str]| assert_eq!(violations(&pod(resources), &range), expected);

        check(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}), &[]);
        check(
            json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "3"}}),
            &[
                "maximum cpu usage per Container is 2, but limit is 3",
                "cpu max limit to request ratio per Container is 2, but provided ratio is 6.000000",
                "minimum cpu usage per Pod is 1, but request is 500m",
            ],
        );
    }
}

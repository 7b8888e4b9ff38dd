//! HorizontalPodAutoscaler validation: scale target, metrics and scaling behaviour.
//!
//! Source: Kubernetes API reference, "HorizontalPodAutoscaler" of autoscaling/v2.

use crate::common::check::{
    Errors, NEGATIVE, Path, field, formatted_or_empty, int, invalid_all, list, non_negative, one_of, one_of_if_set,
    quantity, required, some, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_objects::api_version::split_api_version;
use skiff_types::meta::names;
use skiff_types::quantity::Quantity;

const WINDOW_MAX_S: i64 = 3600;
const PERIOD_MAX_S: i64 = 1800;

/// Metric source types and their field names.
const SOURCES: [(&str, &str); 5] = [
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];

/// Validates an HPA in its `v2` form.
pub(crate) fn autoscaler(errors: &mut Errors, object: &Value) {
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    let min = int(spec, "minReplicas");
    let max = int(spec, "maxReplicas").unwrap_or(0);
    if let Some(min) = min.filter(|min| *min < 1) {
        errors.push(FieldError::invalid(path.child("minReplicas"), min, "must be at least 1"));
    }
    if max < 1 {
        errors.push(FieldError::invalid(path.child("maxReplicas"), max, "must be greater than 0"));
    }
    if min.is_some_and(|min| max < min) {
        let detail = "must be at least `minReplicas`";
        errors.push(FieldError::invalid(path.child("maxReplicas"), max, detail));
    }

    reference(errors, spec.get("scaleTargetRef"), &path.child("scaleTargetRef"));
    let target = field(spec, "scaleTargetRef");
    let api_version_path = path.child("scaleTargetRef.apiVersion");
    let (group, _) = split_api_version(text(target, "apiVersion"));
    if group.is_empty() && text(target, "kind") != "ReplicationController" {
        errors.push(FieldError::invalid(
            api_version_path,
            text(target, "apiVersion"),
            "must have the form GROUP/VERSION for this kind",
        ));
    }

    let supports_scale_to_zero = |metric: &Value| matches!(text(metric, "type"), "Object" | "External");
    if min == Some(0) && !list(spec, "metrics").iter().any(supports_scale_to_zero) {
        let detail = "minReplicas of 0 needs a metric of the type Object or External";
        errors.push(FieldError::forbidden(path.child("metrics"), detail));
    }
    for (i, metric) in list(spec, "metrics").iter().enumerate() {
        source(errors, metric, &path.child("metrics").index(i));
    }

    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = some(spec, "behavior").and_then(|behavior| some(behavior, direction)) {
            scaling(errors, rules, &path.child("behavior").child(direction));
        }
    }
}

/// Kind and name must be valid URL path segments.
fn reference(errors: &mut Errors, object_ref: Option<&Value>, path: &Path) {
    let object_ref = object_ref.unwrap_or(&Value::Null);
    for key in ["kind", "name"] {
        if required(errors, object_ref, key, path) {
            invalid_all(errors, &path.child(key), text(object_ref, key), names::path_segment(text(object_ref, key)));
        }
    }
    if text(object_ref, "apiVersion").matches('/').count() > 1 {
        let detail = "must be a group and a version, such as apps/v1";
        errors.push(FieldError::invalid(path.child("apiVersion"), text(object_ref, "apiVersion"), detail));
    }
}

fn source(errors: &mut Errors, metric: &Value, path: &Path) {
    let kind = text(metric, "type");
    if kind.is_empty() {
        errors.push(FieldError::required(path.child("type"), "name the type of the metric"));
    }
    let source_type = SOURCES.iter().find(|(name, _)| *name == kind);
    if source_type.is_none() {
        errors.push(FieldError::not_supported(path.child("type"), kind, &SOURCES.map(|(name, _)| name)));
    }

    let expected_field = source_type.map(|(_, field)| *field);
    let present_fields: Vec<&str> = ["object", "external", "pods", "resource", "containerResource"]
        .into_iter()
        .filter(|key| some(metric, key).is_some())
        .collect();
    if let Some(first) = present_fields.first() {
        metric_source(errors, first, &metric[first], &path.child(first));
    }
    if let Some(missing) = expected_field.filter(|field| !present_fields.contains(field)) {
        errors.push(FieldError::required(path.child(missing), "the metric's type needs this field"));
    }
    for other in present_fields.iter().filter(|key| present_fields.len() > 1 && Some(**key) != expected_field) {
        errors.push(FieldError::forbidden(path.child(other), "belongs to another type of metric"));
    }
}

/// Validates a metric source and its target.
fn metric_source(errors: &mut Errors, field: &str, source: &Value, path: &Path) {
    if field == "object" {
        reference(errors, source.get("describedObject"), &path.child("describedObject"));
    }
    if field == "containerResource" && text(source, "container").is_empty() {
        errors.push(FieldError::required(path.child("container"), "must specify a container"));
    }
    let is_resource = matches!(field, "resource" | "containerResource");
    if is_resource && text(source, "name").is_empty() {
        errors.push(FieldError::required(path.child("name"), "name a resource, such as cpu"));
    }
    if field == "containerResource" {
        formatted_or_empty(errors, source, "container", path, names::dns1123_label);
        if !text(source, "name").is_empty() {
            super::pod::resources::resource_name(errors, text(source, "name"), &path.child("name"));
        }
    }

    if !is_resource {
        let metric = source.get("metric").unwrap_or(&Value::Null);
        let metric_path = path.child("metric");
        match text(metric, "name") {
            "" => errors.push(FieldError::required(metric_path.child("name"), "name the metric")),
            name => invalid_all(errors, &metric_path.child("name"), name, names::path_segment(name)),
        }
    }

    let target = source.get("target").unwrap_or(&Value::Null);
    let target_path = path.child("target");
    metric_target(errors, target, &target_path);
    let is_set = |key: &str| some(target, key).is_some();
    let has_value = is_set("value");
    let has_average = is_set("averageValue");
    let has_utilization = is_set("averageUtilization");

    let missing = match field {
        "object" if !has_value && !has_average => Some(("averageValue", "the target needs a value or an averageValue")),
        "external" if !has_value && !has_average => {
            Some(("averageValue", "the target needs a value or an averageValue"))
        }
        "pods" if !has_average => Some(("averageValue", "the target needs an averageValue above 0")),
        _ if is_resource && !has_average && !has_utilization => {
            Some(("averageUtilization", "the target needs an averageValue or an averageUtilization"))
        }
        _ => None,
    };
    errors.extend(missing.map(|(key, detail)| FieldError::required(target_path.child(key), detail)));

    if field == "external" && has_value && has_average {
        let detail = "set value or averageValue, not both";
        errors.push(FieldError::forbidden(target_path.child("value"), detail));
    }
    if is_resource && has_average && has_utilization {
        let detail = "set averageValue or averageUtilization, not both";
        errors.push(FieldError::forbidden(target_path.child("averageValue"), detail));
    }
}

fn metric_target(errors: &mut Errors, target: &Value, path: &Path) {
    let kind = text(target, "type");
    if kind.is_empty() {
        errors.push(FieldError::required(path.child("type"), "name the type of the target"));
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind) {
        let detail = "the types are Utilization, Value and AverageValue";
        errors.push(FieldError::invalid(path.child("type"), kind, detail));
    }

    for key in ["value", "averageValue"] {
        let amount = some(target, key).and_then(|amount| Some((amount, Quantity::parse(amount.as_str()?).ok()?)));
        if let Some((raw, _)) = amount.filter(|(_, amount)| amount.milli_value() <= 0) {
            errors.push(FieldError::invalid(path.child(key), raw.clone(), "must be positive"));
        }
    }
    if let Some(utilization) = int(target, "averageUtilization").filter(|utilization| *utilization < 1) {
        errors.push(FieldError::invalid(path.child("averageUtilization"), utilization, "must be greater than 0"));
    }
}

/// Validates the scaling rules for one direction.
fn scaling(errors: &mut Errors, rules: &Value, path: &Path) {
    if let Some(window) = int(rules, "stabilizationWindowSeconds") {
        let window_path = path.child("stabilizationWindowSeconds");
        if window < 0 {
            errors.push(FieldError::invalid(&window_path, window, "cannot be negative"));
        }
        if window > WINDOW_MAX_S {
            errors.push(FieldError::invalid(
                &window_path,
                window,
                format!("must be less than or equal to {WINDOW_MAX_S}"),
            ));
        }
    }
    one_of_if_set(errors, rules, "selectPolicy", path, &["Disabled", "Max", "Min"]);
    if let Some(tolerance) = quantity(rules, "tolerance").filter(|tolerance| *tolerance < Quantity::ZERO) {
        errors.push(FieldError::invalid(path.child("tolerance"), tolerance.to_string(), NEGATIVE));
    }

    let policies = list(rules, "policies");
    if policies.is_empty() {
        errors.push(FieldError::required(path.child("policies"), "list one or more policies"));
    }
    for (i, policy) in policies.iter().enumerate() {
        let policy_path = path.child("policies").index(i);
        one_of(errors, policy, "type", &policy_path, &["Percent", "Pods"]);
        for key in ["value", "periodSeconds"] {
            let number = int(policy, key).unwrap_or(0);
            if number <= 0 {
                errors.push(FieldError::invalid(policy_path.child(key), number, "must be greater than zero"));
            }
            if key == "periodSeconds" && number > PERIOD_MAX_S {
                let detail = format!("must be less than or equal to {PERIOD_MAX_S}");
                errors.push(FieldError::invalid(policy_path.child(key), number, detail));
            }
        }
    }
}

pub(crate) fn status(errors: &mut Errors, object: &Value) {
    for key in ["currentReplicas", "desiredReplicas"] {
        non_negative(errors, field(object, "status"), key, &Path::new("status"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn check(change: Value, expected: &[&str]) {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let mut spec = json!({"minReplicas": 1, "maxReplicas": 3, "scaleTargetRef": target});
        for (key, value) in change.as_object().expect("fields of a spec") {
            spec[key] = value.clone();
        }

        let mut errors = Vec::new();
        autoscaler(&mut errors, &json!({"spec": spec}));
        let messages: Vec<_> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(messages, expected, "{change}");
    }

    fn with_metric(kind: &str, field: &str, source: Value) -> Value {
        json!({"metrics": [{"type": kind, field: source}]})
    }

    #[test]
    fn validates_replica_bounds() {
        check(json!({}), &[]);
        let min_too_low = "spec.minReplicas: Invalid value: 0: must be at least 1";
        let zero = "spec.metrics: Forbidden: minReplicas of 0 needs a metric of the type Object or External";
        check(json!({"minReplicas": 0}), &[min_too_low, zero]);

        let max_too_low = "spec.maxReplicas: Invalid value: 2: must be at least `minReplicas`";
        check(json!({"minReplicas": 3, "maxReplicas": 2}), &[max_too_low]);
    }

    #[test]
    fn validates_metrics() {
        let half_utilization = json!({"type": "Utilization", "averageUtilization": 50});
        check(with_metric("Resource", "resource", json!({"name": "cpu", "target": half_utilization})), &[]);

        let path = "spec.metrics[0]";
        let missing = format!("{path}.resource: Required value: the metric's type needs this field");
        check(json!({"metrics": [{"type": "Resource"}]}), &[&missing]);

        let extra_source = format!("{path}.pods: Forbidden: belongs to another type of metric");
        let source = json!({"metric": {"name": "a"}, "target": {"type": "AverageValue", "averageValue": "1"}});
        check(json!({"metrics": [{"type": "Resource", "resource": {}, "pods": source}]}), &[&extra_source]);

        let zero_utilization = json!({"type": "Utilization", "averageUtilization": 0});
        let zero = format!("{path}.resource.target.averageUtilization: Invalid value: 0: must be greater than 0");
        check(with_metric("Resource", "resource", json!({"name": "cpu", "target": zero_utilization})), &[&zero]);

        let no_target_value = format!(
            "{path}.resource.target.averageUtilization: Required value: the target needs an averageValue or an averageUtilization"
        );
        check(
            with_metric("Resource", "resource", json!({"name": "cpu", "target": {"type": "Utilization"}})),
            &[&no_target_value],
        );

        let negative_target = json!({"type": "AverageValue", "averageValue": "-5"});
        let negative = format!("{path}.pods.target.averageValue: Invalid value: \"-5\": must be positive");
        check(
            with_metric("Pods", "pods", json!({"metric": {"name": "requests"}, "target": negative_target})),
            &[&negative],
        );

        let unknown = format!(
            "{path}.type: Unsupported value: \"Sun\": supported values: \"ContainerResource\", \"External\", \"Object\", \"Pods\", \"Resource\""
        );
        check(json!({"metrics": [{"type": "Sun"}]}), &[&unknown]);
    }

    #[test]
    fn validates_scaling_behavior() {
        let scale_up = |rules: Value| json!({"behavior": {"scaleUp": rules}});
        let valid_policies = json!([{"type": "Pods", "value": 1, "periodSeconds": 60}]);
        check(scale_up(json!({"policies": valid_policies})), &[]);

        let path = "spec.behavior.scaleUp";
        let no_policies = format!("{path}.policies: Required value: list one or more policies");
        check(scale_up(json!({"policies": []})), &[&no_policies]);

        let window_too_long =
            format!("{path}.stabilizationWindowSeconds: Invalid value: 3601: must be less than or equal to 3600");
        check(scale_up(json!({"policies": valid_policies, "stabilizationWindowSeconds": 3601})), &[&window_too_long]);

        let invalid_policies = json!([{"type": "Pods", "value": 0, "periodSeconds": 1801}]);
        let value = format!("{path}.policies[0].value: Invalid value: 0: must be greater than zero");
        let period =
            format!("{path}.policies[0].periodSeconds: Invalid value: 1801: must be less than or equal to 1800");
        check(scale_up(json!({"policies": invalid_policies})), &[&value, &period]);
    }
}

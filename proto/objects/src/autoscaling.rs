//! Conversion between `autoscaling/v1` and `autoscaling/v2` HPAs. v1 has only CPU utilization, so other v2 fields are
//! stored in annotations, using v1's internal metric types, to make round trips lossless.
//!
//! Source: Kubernetes documentation, "Horizontal Pod Autoscaling", "API Object". The annotation names and formats are
//! part of `autoscaling/v1`.

use skiff_json::{Map, Value, json};
use skiff_types::meta;

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// The `v2` form of a `v1` object.
pub fn to_v2(object: &mut Value) {
    let target = take(object, "spec", "targetCPUUtilizationPercentage");
    let current = take(object, "status", "currentCPUUtilizationPercentage");

    let annotated = list(Some(read_annotation(object, METRICS)));
    let mut metrics: Vec<Value> = annotated.iter().map(|metric| to_v2_metric(metric, true)).collect();
    if let Some(percent) = target {
        let target = json!({"type": "Utilization", "averageUtilization": percent});
        metrics.insert(0, json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
    }
    if metrics.is_empty() {
        let target = json!({"type": "Utilization", "averageUtilization": 80});
        metrics.push(json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
    }
    set(object, "spec", "metrics", metrics.into());

    let annotated = list(Some(read_annotation(object, CURRENT)));
    let mut current_metrics: Vec<Value> = annotated.iter().map(|metric| to_v2_metric(metric, false)).collect();
    if let Some(percent) = current {
        current_metrics.insert(
            0,
            json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}}),
        );
    }
    if object.get("status").is_some_and(Value::is_object) {
        set(
            object,
            "status",
            "currentMetrics",
            if current_metrics.is_empty() { Value::Null } else { current_metrics.into() },
        );
    }

    let conditions = read_annotation(object, CONDITIONS);
    let behavior = read_annotation(object, BEHAVIOR);
    if conditions.is_array() {
        set(object, "status", "conditions", conditions);
    }
    if behavior.is_object() {
        set(object, "spec", "behavior", behavior);
    }

    for name in [METRICS, CURRENT, CONDITIONS, BEHAVIOR] {
        remove_annotation(object, name);
    }
}

/// The `v1` form of a `v2` object.
pub fn to_v1(object: &mut Value) {
    let metrics = list(take(object, "spec", "metrics"));
    let (cpu, others) = split_cpu(metrics, "target");
    if let Some(percent) = cpu {
        set(object, "spec", "targetCPUUtilizationPercentage", percent);
    }
    store_annotation(object, METRICS, others.iter().map(|metric| to_annotation_metric(metric, true)).collect());

    let current_metrics = list(take(object, "status", "currentMetrics"));
    let (cpu, others) = split_cpu(current_metrics, "current");
    if let Some(percent) = cpu {
        set(object, "status", "currentCPUUtilizationPercentage", percent);
    }
    store_annotation(object, CURRENT, others.iter().map(|metric| to_annotation_metric(metric, false)).collect());

    let conditions = list(take(object, "status", "conditions"));
    store_annotation(object, CONDITIONS, conditions);
    if let Some(behavior) = take(object, "spec", "behavior").filter(|behavior| !behavior.is_null()) {
        meta::set_annotation(object, BEHAVIOR, &behavior.to_string());
    }
}

/// Splits the CPU utilization from the other metrics. `value_field` is `target` or `current`.
fn split_cpu(metrics: Vec<Value>, value_field: &str) -> (Option<Value>, Vec<Value>) {
    let mut cpu = None;
    let mut others = Vec::new();
    for metric in metrics {
        let percent =
            metric.pointer(&format!("/resource/{value_field}/averageUtilization")).filter(|percent| !percent.is_null());
        let is_cpu = metric["type"] == "Resource" && metric.pointer("/resource/name").is_some_and(|name| name == "cpu");
        match percent {
            Some(percent) if is_cpu && cpu.is_none() => cpu = Some(percent.clone()),
            _ => others.push(metric),
        }
    }
    (cpu, others)
}

/// The field that a metric's type names: `containerResource` for `ContainerResource`.
fn field_of(metric: &Value) -> String {
    let kind = meta::str_at(metric, &["type"]);
    let mut letters = kind.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

/// The value field names of a target or current value, in v2 and in the annotation.
fn value_field_names(field: &str, is_target: bool) -> [(&'static str, &'static str); 3] {
    let average = match (field, is_target) {
        ("object", _) => "averageValue",
        (_, true) => "targetAverageValue",
        (_, false) => "currentAverageValue",
    };
    if is_target {
        [("averageUtilization", "targetAverageUtilization"), ("averageValue", average), ("value", "targetValue")]
    } else {
        [("averageUtilization", "currentAverageUtilization"), ("averageValue", average), ("value", "currentValue")]
    }
}

/// Converts a v2 metric to the flat annotation form.
fn to_annotation_metric(metric: &Value, is_target: bool) -> Value {
    let field = field_of(metric);
    let Some(Value::Object(mut fields)) = metric.get(&field).cloned() else { return metric.clone() };

    let mut values = fields.remove(if is_target { "target" } else { "current" }).unwrap_or_default();
    for (v2_name, flat_name) in value_field_names(&field, is_target) {
        if let Some(value) = values.get_mut(v2_name).map(Value::take).filter(|value| !value.is_null()) {
            fields.insert(flat_name.into(), value);
        }
    }

    if let Some(mut identifier) = fields.remove("metric") {
        fields.insert("metricName".into(), identifier["name"].take());
        if let Some(selector) = identifier.get_mut("selector").map(Value::take).filter(|selector| !selector.is_null()) {
            fields.insert(if field == "external" { "metricSelector" } else { "selector" }.into(), selector);
        }
    }
    if let Some(described) = fields.remove("describedObject") {
        fields.insert("target".into(), described);
    }

    json!({"type": metric["type"], field: fields})
}

/// Converts an annotation metric to v2.
fn to_v2_metric(metric: &Value, is_target: bool) -> Value {
    let field = field_of(metric);
    let Some(Value::Object(mut fields)) = metric.get(&field).cloned() else { return metric.clone() };
    if let Some(described) = fields.remove("target") {
        fields.insert("describedObject".into(), described);
    }

    let mut values = Map::new();
    for (v2_name, flat_name) in value_field_names(&field, is_target) {
        if let Some(value) = fields.remove(flat_name) {
            values.insert(v2_name.into(), value);
        }
    }
    if is_target {
        let kind = match (values.contains_key("averageUtilization"), values.contains_key("averageValue")) {
            (true, _) => "Utilization",
            (_, true) => "AverageValue",
            _ => "Value",
        };
        values.insert("type".into(), kind.into());
    }

    if let Some(name) = fields.remove("metricName") {
        let mut identifier = json!({"name": name});
        if let Some(selector) = fields.remove("selector").or_else(|| fields.remove("metricSelector")) {
            identifier["selector"] = selector;
        }
        fields.insert("metric".into(), identifier);
    }

    fields.insert(if is_target { "target" } else { "current" }.into(), values.into());
    json!({"type": metric["type"], field: fields})
}

fn list(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    }
}

fn take(object: &mut Value, section: &str, field: &str) -> Option<Value> {
    object.get_mut(section)?.as_object_mut()?.shift_remove(field)
}

fn set(object: &mut Value, section: &str, field: &str, value: Value) {
    if let Some(map) = object.as_object_mut()
        && let Some(section) = map.entry(section).or_insert_with(|| json!({})).as_object_mut()
    {
        section.insert(field.into(), value);
    }
}

/// Parses an annotation as JSON. Null if it is missing or invalid.
fn read_annotation(object: &Value, name: &str) -> Value {
    meta::annotation(object, name).and_then(|text| skiff_json::from_str(text).ok()).unwrap_or_default()
}

fn store_annotation(object: &mut Value, name: &str, values: Vec<Value>) {
    if !values.is_empty() {
        meta::set_annotation(object, name, &Value::from(values).to_string());
    }
}

fn remove_annotation(object: &mut Value, name: &str) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.shift_remove(name);
        if annotations.is_empty() {
            metadata.shift_remove("annotations");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_target_converts_between_v1_and_v2() {
        let mut object = json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 60}, "status": {"currentCPUUtilizationPercentage": 7}});
        let v1 = object.clone();
        to_v2(&mut object);
        let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 60}});

        assert_eq!(object["spec"], json!({"maxReplicas": 3, "metrics": [{"type": "Resource", "resource": cpu}]}));
        assert_eq!(object["status"]["currentMetrics"][0]["resource"]["current"]["averageUtilization"], 7);
        to_v1(&mut object);
        assert_eq!(object, v1);

        let mut without_target = json!({"metadata": {}, "spec": {"maxReplicas": 1}});
        to_v2(&mut without_target);
        assert_eq!(without_target["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 80);
    }

    #[test]
    fn round_trip_through_v1_is_lossless() {
        let metric = |name: &str| json!({"name": name, "selector": {"matchLabels": {"a": "b"}}});
        let v2 = json!({
            "metadata": {"name": "h", "annotations": {"mine": "stays"}},
            "spec": {"maxReplicas": 3, "metrics": [
                {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}},
                {"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}}},
                {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": {"type": "Utilization", "averageUtilization": 5}}},
                {"type": "Pods", "pods": {"metric": metric("p"), "target": {"type": "AverageValue", "averageValue": "3"}}},
                {"type": "Object", "object": {"metric": metric("o"), "describedObject": {"kind": "Service", "name": "s"}, "target": {"type": "Value", "value": "4"}}},
                {"type": "External", "external": {"metric": metric("e"), "target": {"type": "Value", "value": "5"}}},
            ], "behavior": {"scaleDown": {"selectPolicy": "Disabled"}}},
            "status": {"currentReplicas": 1, "currentMetrics": [
                {"type": "Pods", "pods": {"metric": metric("p"), "current": {"averageValue": "9"}}},
            ], "conditions": [{"type": "AbleToScale", "status": "True"}]},
        });
        let mut object = v2.clone();
        to_v1(&mut object);

        assert_eq!(object["spec"]["targetCPUUtilizationPercentage"], 50);
        assert_eq!(object["spec"].as_object().map(Map::len), Some(2));
        assert!(
            object["metadata"]["annotations"][METRICS]
                .as_str()
                .is_some_and(|t| t.contains(r#""targetAverageValue":"1Gi""#))
        );

        to_v2(&mut object);
        assert_eq!(object, v2);
    }
}

//! HorizontalPodAutoscaler (HPA), versions v1 and v2. An object is stored in the version in which it was written.
//!
//! Conversion is in `autoscaling.rs`. Source: Kubernetes documentation, "Horizontal Pod Autoscaling".

use crate::defaults::{empty, or, with};
use crate::kinds::prelude::*;
use skiff_types::quantity::Quantity;

pub(super) fn v2() -> Kind {
    with_common_settings(Kind::builtin("autoscaling", "v2", "HorizontalPodAutoscaler", V2))
}

/// The v1 representation of the same objects.
pub(super) fn v1() -> Kind {
    let kind = Kind::builtin("autoscaling", "v1", "HorizontalPodAutoscaler", V1);
    with_common_settings(kind.stored_as("autoscaling", "v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers"))
}

fn with_common_settings(kind: Kind) -> Kind {
    kind.short("hpa").categories("all").status()
}

struct V2;

impl Rules for V2 {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn defaults(&self, object: &mut Map) {
        apply_defaults(object, "v2");
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::autoscaling::autoscaler(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::autoscaling::status(errors, new);
    }

    fn columns(&self) -> Vec<Column> {
        columns()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        autoscaler(object, now)
    }

    fn has_other_versions(&self) -> bool {
        true
    }

    fn convert(&self, object: &mut Value) {
        skiff_objects::autoscaling::to_v2(object);
    }
}

struct V1;

impl Rules for V1 {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn defaults(&self, object: &mut Map) {
        apply_defaults(object, "v1");
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        let mut object = object.clone();
        skiff_objects::autoscaling::to_v2(&mut object);
        validate::autoscaling::autoscaler(errors, &object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::autoscaling::status(errors, new);
    }

    fn columns(&self) -> Vec<Column> {
        columns()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        autoscaler(object, now)
    }

    fn has_other_versions(&self) -> bool {
        true
    }

    fn convert(&self, object: &mut Value) {
        skiff_objects::autoscaling::to_v1(object);
    }
}

fn columns() -> Vec<Column> {
    columns_from_specs(&[
        ("Reference", "string", 0, "Scale target"),
        ("Targets", "string", 0, "Current and target metric values"),
        ("MinPods", "string", 0, "Minimum number of replicas"),
        ("MaxPods", "string", 0, "Maximum number of replicas"),
        ("Replicas", "string", 0, "Current number of replicas"),
        AGE,
    ])
}

fn autoscaler(object: &Value, now: Timestamp) -> Vec<Value> {
    let reference = format!(
        "{}/{}",
        meta::str_at(object, &["spec", "scaleTargetRef", "kind"]),
        meta::str_at(object, &["spec", "scaleTargetRef", "name"])
    );
    let min_replicas =
        meta::i64_at(object, &["spec", "minReplicas"]).map_or(UNSET.to_string(), |replicas| replicas.to_string());
    vec![
        reference.into(),
        metrics(object).into(),
        min_replicas.into(),
        number(object, &["spec", "maxReplicas"]).into(),
        number(object, &["status", "currentReplicas"]).into(),
        age(object, now),
    ]
}

/// Formats up to two metrics (`cpu: 20%/80%, ...`), followed by the number of others.
fn metrics(object: &Value) -> String {
    let specs = meta::list_at(object, &["spec", "metrics"]);
    if specs.is_empty() {
        return NONE.into();
    }

    let current = meta::list_at(object, &["status", "currentMetrics"]);
    let mut entries: Vec<String> = Vec::new();
    for (i, spec) in specs.iter().enumerate() {
        let (source, name_path): (&str, &[&str]) = match meta::str_at(spec, &["type"]) {
            "Resource" => ("resource", &["resource", "name"]),
            "ContainerResource" => ("containerResource", &["containerResource", "name"]),
            "Pods" => ("pods", &[]),
            "Object" => ("object", &[]),
            "External" => ("external", &[]),
            _ => {
                entries.push("<unknown type>".into());
                continue;
            }
        };

        let status = current.get(i).and_then(|metric| metric.get(source)).and_then(|metric| metric.get("current"));
        let target = spec.get(source).and_then(|metric| metric.get("target")).cloned().unwrap_or_default();
        let percent = |values: Option<&Value>| {
            values
                .and_then(|values| values.get("averageUtilization"))
                .and_then(Value::as_i64)
                .map(|percent| format!("{percent}%"))
        };
        let amount = |values: Option<&Value>| {
            let value = values.and_then(|values| values.get("averageValue").or_else(|| values.get("value")));
            value.and_then(Quantity::from_value).map(|quantity| quantity.to_string())
        };
        let is_average = target.get("averageValue").is_some() && matches!(source, "object" | "external");

        let (current_text, target_text) = match percent(Some(&target)) {
            Some(target_text) => (percent(status), target_text),
            None => (amount(status), amount(Some(&target)).unwrap_or_else(|| "<auto>".into())),
        };
        let current_text = current_text.unwrap_or_else(|| "<unknown>".into());
        let name = if name_path.is_empty() { String::new() } else { format!("{}: ", meta::str_at(spec, name_path)) };
        entries.push(format!("{name}{current_text}/{target_text}{}", if is_average { " (avg)" } else { "" }));
    }

    let omitted = entries.len().saturating_sub(2);
    entries.truncate(2);
    let text = entries.join(", ");
    if omitted > 0 { format!("{text} + {omitted} more...") } else { text }
}

fn apply_defaults(map: &mut Map, version: &str) {
    with(map, "spec", |spec| {
        or(spec, "minReplicas", 1);
        if version != "v2" {
            return;
        }

        let cpu = json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}}]);
        or(spec, "metrics", cpu);

        with(spec, "behavior", |behavior| {
            or(behavior, "scaleUp", empty());
            with(behavior, "scaleUp", |rules| {
                or(rules, "stabilizationWindowSeconds", 0);
                scaling_rules(
                    rules,
                    json!([
                        {"type": "Pods", "value": 4, "periodSeconds": 15},
                        {"type": "Percent", "value": 100, "periodSeconds": 15},
                    ]),
                );
            });

            or(behavior, "scaleDown", empty());
            with(behavior, "scaleDown", |rules| {
                scaling_rules(rules, json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]))
            });
        });
    });
}

fn scaling_rules(rules: &mut Map, policies: Value) {
    or(rules, "selectPolicy", "Max");
    or(rules, "policies", policies);
}

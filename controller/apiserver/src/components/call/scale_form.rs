//! Conversion between an object and its Scale.

use skiff_api::Kind;
use skiff_json::{Value, json};
use skiff_types::meta;

/// The paths of a kind's Scale fields.
pub struct ScalePaths {
    pub replicas: Vec<String>,
    status_replicas: Vec<String>,
    selector: Vec<String>,
}

impl ScalePaths {
    pub fn of(kind: &Kind) -> ScalePaths {
        let scale = kind.rules.scale();
        let path = |text: &str| text.split('.').filter(|part| !part.is_empty()).map(str::to_string).collect();
        ScalePaths {
            replicas: path(&scale.replicas),
            status_replicas: path(&scale.status_replicas),
            selector: path(&scale.selector),
        }
    }
}

/// The value at a path. An empty path means that the kind lacks the field.
pub fn at<'a>(object: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.first()?;
    path.iter().try_fold(object, |value, key| value.get(key))
}

/// Sets the value at a path, replacing any non-object parents.
pub fn set(object: &mut Value, path: &[String], value: Value) {
    let Some((first, rest)) = path.split_first() else { return };
    if !object.is_object() {
        *object = json!({});
    }
    match rest {
        [] => object[first] = value,
        rest => set(&mut object[first], rest, value),
    }
}

/// The Scale of an object.
pub fn scale_of(paths: &ScalePaths, object: &Value) -> Value {
    let mut metadata = json!({"name": meta::name(object), "namespace": meta::namespace(object)});
    for key in ["uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = meta::at(object, &["metadata", key]) {
            metadata[key] = value.clone();
        }
    }

    let count = |path: &[String]| at(object, path).and_then(Value::as_i64).unwrap_or(0);
    let mut spec = json!({});
    if count(&paths.replicas) != 0 {
        spec["replicas"] = json!(count(&paths.replicas));
    }

    let mut status = json!({"replicas": count(&paths.status_replicas)});
    let selector = match at(object, &paths.selector) {
        Some(Value::String(text)) => text.clone(),
        selector => selector_text(selector.unwrap_or(&Value::Null)),
    };
    if !selector.is_empty() {
        status["selector"] = json!(selector);
    }

    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

/// A selector in the form of a query: `app=d,t notin (a,b)`.
fn selector_text(selector: &Value) -> String {
    let Some(map) = selector.as_object() else { return String::new() };
    let mut parts: Vec<(String, String)> = Vec::new();
    let is_plain_map = !map.contains_key("matchLabels") && !map.contains_key("matchExpressions");
    let labels = if is_plain_map { Some(map) } else { meta::map_at(selector, &["matchLabels"]) };
    for (key, value) in labels.into_iter().flatten() {
        parts.push((key.clone(), format!("{key}={}", value.as_str().unwrap_or_default())));
    }

    for expression in meta::list_at(selector, &["matchExpressions"]) {
        let key = meta::str_at(expression, &["key"]);
        let mut values: Vec<&str> = meta::list_at(expression, &["values"]).iter().filter_map(Value::as_str).collect();
        values.sort_unstable();
        let text = match meta::str_at(expression, &["operator"]) {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_string(),
            _ => format!("!{key}"),
        };
        parts.push((key.to_string(), text));
    }

    parts.sort_by(|left, right| left.0.cmp(&right.0));
    parts.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_become_queries() {
        let selector = json!({"matchLabels": {"app": "d"}, "matchExpressions": [
            {"key": "t", "operator": "NotIn", "values": ["b", "a"]}, {"key": "e", "operator": "Exists"}]});
        assert_eq!(selector_text(&selector), "app=d,e,t notin (a,b)");
        assert_eq!(selector_text(&json!({"a": "b"})), "a=b");
    }
}

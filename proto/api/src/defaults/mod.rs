//! Field defaulting for API objects.
//!
//! [`apply_defaults`] first normalizes an object as a typed round trip would (see [`TypeDef::normalize`]), then applies
//! the defaults of its kind. Long or shared defaults are in this module, one file per family, and are called from each
//! kind's file.
//!
//! Source: the Kubernetes API reference.
//!
//! [`TypeDef::normalize`]: crate::schema::TypeDef::normalize

pub(crate) mod devices;
pub(crate) mod network;
pub(crate) mod pod;
pub(crate) mod rbac;
pub(crate) mod storage;
pub(crate) mod workloads;

pub use workloads::TEMPLATE_GENERATION;

use crate::registry::Kind;
use skiff_json::{Map, Value};

/// Sets defaults for unset fields. Idempotent.
pub fn apply_defaults(kind: &Kind, object: &mut Value) {
    apply_to_changes(kind, object, &Value::Null);
}

/// Like [`apply_defaults`], but may skip the objects that `object` shares with the stored `old`.
pub fn apply_to_changes(kind: &Kind, object: &mut Value, old: &Value) {
    if let Some(schema) = kind.schema() {
        schema.normalize_changes(object, old);
        if !kind.is_builtin() {
            schema.fill(object);
        }
    }
    if let Some(map) = object.as_object_mut() {
        kind.rules.defaults_of_changes(map, old);
    }
}

/// Sets `key` if it is missing or null.
pub(crate) fn or(map: &mut Map, key: &str, value: impl Into<Value>) {
    if map.get(key).is_none_or(Value::is_null) {
        map.insert(key.to_string(), value.into());
    }
}

/// Runs `apply` on the object at `key`, if there is one.
pub(crate) fn with(map: &mut Map, key: &str, apply: impl FnOnce(&mut Map)) {
    if let Some(inner) = map.get_mut(key).and_then(Value::as_object_mut) {
        apply(inner);
    }
}

/// Runs `apply` on each object in the list at `key`.
pub(crate) fn each(map: &mut Map, key: &str, mut apply: impl FnMut(&mut Map)) {
    for item in map.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(inner) = item.as_object_mut() {
            apply(inner);
        }
    }
}

pub(crate) fn text<'a>(map: &'a Map, key: &str) -> &'a str {
    map.get(key).and_then(Value::as_str).unwrap_or("")
}

pub(crate) fn empty() -> Value {
    Value::Object(Map::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use skiff_json::json;

    fn check(group: &str, plural: &str, mut object: Value, expected: &[(&str, Value)]) {
        let kind = kinds::by_resource(group, "v1", plural).expect(plural);
        apply_defaults(&kind, &mut object);
        for (pointer, value) in expected {
            assert_eq!(object.pointer(pointer), Some(value), "{pointer} of {object}");
        }

        let defaulted_once = object.clone();
        apply_defaults(&kind, &mut object);
        assert_eq!(object, defaulted_once, "defaulting is idempotent");
    }

    #[test]
    fn applies_defaults() {
        check(
            "",
            "pods",
            json!({"spec": {"containers": [{"name": "c", "image": "nginx", "ports": [{"containerPort": 80}],
                "livenessProbe": {"httpGet": {"port": 80}}, "resources": {"limits": {"cpu": "1"}}}], "volumes": [{"name": "v"}]}}),
            &[
                ("/spec/restartPolicy", json!("Always")),
                ("/spec/containers/0/imagePullPolicy", json!("Always")),
                ("/spec/containers/0/ports/0/protocol", json!("TCP")),
                ("/spec/containers/0/livenessProbe/httpGet/path", json!("/")),
                ("/spec/containers/0/livenessProbe/periodSeconds", json!(10)),
                ("/spec/containers/0/resources/requests/cpu", json!("1")),
                ("/spec/volumes/0/emptyDir", json!({})),
                ("/spec/enableServiceLinks", json!(true)),
            ],
        );
        check(
            "",
            "services",
            json!({"spec": {"ports": [{"port": 80}]}}),
            &[
                ("/spec/type", json!("ClusterIP")),
                ("/spec/ports/0/targetPort", json!(80)),
                ("/spec/sessionAffinity", json!("None")),
                ("/spec/internalTrafficPolicy", json!("Cluster")),
            ],
        );
        check(
            "apps",
            "deployments",
            json!({"spec": {"replicas": 0, "template": {"spec": {"containers": [{"name": "c", "image": "a:1"}]}}}}),
            &[
                ("/spec/replicas", json!(0)),
                ("/spec/strategy/rollingUpdate/maxSurge", json!("25%")),
                ("/spec/template/spec/containers/0/imagePullPolicy", json!("IfNotPresent")),
            ],
        );
    }
}

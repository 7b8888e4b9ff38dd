//! Normalization that emulates a round trip through the Go API types.
//!
//! Nulls and empty optional values are removed, non-optional fields get their zero values, and quantities and times
//! become canonical. Clients see these effects in every upstream response, so a server that stores untyped documents
//! must reproduce them.

use super::{Absent, Field, Shape, TypeDef};
use crate::quantity::Quantity;
use crate::{base64, meta};
use skiff_json::{Map, Value};

impl TypeDef {
    /// Normalizes `obj`. Idempotent. Values of the wrong type are left for [`TypeDef::type_error`] to report.
    pub fn normalize(&self, obj: &mut Value) {
        self.normalize_changes(obj, &Value::Null);
    }

    /// Like [`TypeDef::normalize`], but skips the objects that `obj` shares with `before`, which is normalized.
    pub fn normalize_changes(&self, obj: &mut Value, before: &Value) {
        if let Some(map) = obj.as_object_mut() {
            normalize_object(self, map, before);
        }
    }
}

/// Iterates over the object's members, because a type has many more fields than an object uses.
fn normalize_object(def: &TypeDef, map: &mut Map, before: &Value) {
    if before.as_object().is_some_and(|before| before.is_copy_of(map)) || def.fields.iter().all(Field::is_preserved) {
        return;
    }
    map.retain(|key, value| {
        let Some(field) = def.field(key).filter(|field| !field.is_preserved()) else { return true };
        if !value.is_null() {
            normalize_value(&field.shape, value, &before[key]);
            if !counts_as_absent(field, value) {
                return true;
            }
        }
        absent(field).map(|instead| *value = instead).is_some()
    });
    for field in def.fields.iter().filter(|field| matches!(field.absent, Absent::Zero | Absent::Null)) {
        if !map.contains_key(&field.name) {
            map.extend(absent(field).map(|instead| (field.name.to_string(), instead)));
        }
    }
}

fn counts_as_absent(field: &Field, value: &Value) -> bool {
    let is_absent = match &field.absent {
        Absent::Zero | Absent::Preserved { .. } => false,
        Absent::Optional => is_empty_collection(value) && !matches!(field.shape, Shape::Object(_) | Shape::Any),
        Absent::Null => is_empty_collection(value) && matches!(field.shape, Shape::List(_) | Shape::Map(_)),
        Absent::Omitted | Absent::Default(_) => is_dropped(&field.shape, value),
    };
    // An empty `managedFields` list is a request to reset all managers, so it must survive until it is handled.
    is_absent && field.name != "managedFields"
}

/// The serialized value of an absent field, if any.
fn absent(field: &Field) -> Option<Value> {
    match &field.absent {
        Absent::Zero => Some(zero(&field.shape)),
        Absent::Null => Some(Value::Null),
        Absent::Omitted | Absent::Optional | Absent::Default(_) | Absent::Preserved { .. } => None,
    }
}

/// The zero value of a type, as it is sent.
fn zero(shape: &Shape) -> Value {
    match shape {
        Shape::String | Shape::Bytes | Shape::Duration => "".into(),
        Shape::Int32 | Shape::Int64 | Shape::Number | Shape::IntOrString => 0.into(),
        Shape::Bool => false.into(),
        Shape::Quantity => "0".into(),
        Shape::Any | Shape::Time | Shape::MicroTime | Shape::List(_) | Shape::Map(_) => Value::Null,
        Shape::Object(def) => {
            let mut map = Map::new();
            normalize_object(def.get(), &mut map, &Value::Null);
            Value::Object(map)
        }
    }
}

/// Whether an optional value that is not behind a pointer counts as not set.
fn is_dropped(shape: &Shape, value: &Value) -> bool {
    match shape {
        // Optional objects are pointers in Go, so an empty one is still set.
        Shape::Object(_) | Shape::Any | Shape::Quantity | Shape::IntOrString => false,
        _ => match value {
            Value::String(text) => text.is_empty(),
            Value::Number(n) => n.as_f64() == Some(0.0),
            Value::Bool(b) => !b,
            other => is_empty_collection(other),
        },
    }
}

fn is_empty_collection(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

fn normalize_value(shape: &Shape, value: &mut Value, before: &Value) {
    match (shape, &mut *value) {
        (Shape::Object(def), Value::Object(map)) => normalize_object(def.get(), map, before),
        (Shape::List(list), Value::Array(items)) => {
            items.iter_mut().enumerate().for_each(|(at, item)| normalize_item(&list.item, item, &before[at]));
        }
        (Shape::Map(map), Value::Object(members))
            if before.as_object().is_none_or(|before| !before.is_copy_of(members)) =>
        {
            members.values_mut().for_each(|member| normalize_item(&map.value, member, &Value::Null));
        }
        // Base64 may be line-wrapped or have non-zero trailing bits. The canonical form works with every decoder.
        (Shape::Bytes, Value::String(text)) => base64::normalize(text),
        (Shape::Quantity, _) => {
            if let Some(quantity) = Quantity::from_value(value) {
                *value = quantity.to_string().into();
            }
        }
        (Shape::Time, Value::String(text)) => {
            if let Some(at) = meta::parse_time(text) {
                *value = meta::format_time(at).into();
            }
        }
        (Shape::MicroTime, Value::String(text)) => {
            if let Some(at) = meta::parse_time(text) {
                *value = meta::format_micro_time(at).into();
            }
        }
        _ => {}
    }
}

/// List items and map values are not pointers, so null becomes the zero value.
fn normalize_item(shape: &Shape, item: &mut Value, before: &Value) {
    if item.is_null() {
        *item = zero(shape);
    } else {
        normalize_value(shape, item, before);
    }
}

#[cfg(test)]
mod tests {
    use crate::schema::Schema;
    use skiff_json::{Value, json};

    fn check(group: &str, kind: &str, mut obj: Value, expect: Value) {
        let def = Schema::builtin(group, "v1", kind).expect("a type");
        def.normalize(&mut obj);
        assert_eq!(obj, expect);
        def.normalize(&mut obj);
        assert_eq!(obj, expect, "twice");
    }

    #[test]
    fn round_trips() {
        check(
            "",
            "ConfigMap",
            json!({"metadata": {"name": "a", "labels": {}, "creationTimestamp": null, "finalizers": []}, "data": {"n": null}, "binaryData": {}, "immutable": false}),
            json!({"metadata": {"name": "a"}, "data": {"n": ""}, "immutable": false}),
        );
        check(
            "",
            "Secret",
            json!({"metadata": {"name": "a"}, "data": {"a": "YWJj\nZGVm\r\n", "b": "YR=="}}),
            json!({"metadata": {"name": "a"}, "data": {"a": "YWJjZGVm", "b": "YQ=="}}),
        );
        check(
            "",
            "ConfigMap",
            json!({"metadata": {"name": "a"}, "binaryData": {"a": "YWJj\nZGVm"}}),
            json!({"metadata": {"name": "a"}, "binaryData": {"a": "YWJjZGVm"}}),
        );
        check(
            "rbac.authorization.k8s.io",
            "Role",
            json!({"metadata": {"name": "a"}, "rules": []}),
            json!({"metadata": {"name": "a"}, "rules": null}),
        );
        check(
            "",
            "Pod",
            json!({"spec": {"hostNetwork": false, "priority": 0, "nodeName": "", "containers": [{"name": "c", "image": "", "env": [],
                "resources": {"limits": {"cpu": "1000m", "memory": 1024}}}], "volumes": [{"name": "v", "emptyDir": {}}]}}),
            json!({"metadata": {}, "spec": {"priority": 0, "containers": [{"name": "c",
                "resources": {"limits": {"cpu": "1", "memory": "1024"}}}], "volumes": [{"name": "v", "emptyDir": {}}]}, "status": {}}),
        );
        check(
            "discovery.k8s.io",
            "EndpointSlice",
            json!({"addressType": "IPv4", "endpoints": []}),
            json!({"metadata": {}, "addressType": "IPv4", "endpoints": null, "ports": null}),
        );
    }
}

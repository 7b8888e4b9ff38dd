//! Normalization that emulates a round trip through the Go API types.
//!
//! Nulls and empty optional values are removed, non-optional fields get their zero values, and quantities and times
//! become canonical. Clients see these effects in every upstream response, so a server that stores untyped documents
//! must reproduce them.

use super::{Absent, Field, Shape, TypeDef};
use skiff_json::{Map, Value};
use skiff_types::quantity::Quantity;
use skiff_types::{base64, meta};

impl TypeDef {
    /// Normalizes `object`. Idempotent. Values of the wrong type are left for [`TypeDef::type_error`] to report.
    pub fn normalize(&self, object: &mut Value) {
        self.normalize_changes(object, &Value::Null);
    }

    /// Like [`TypeDef::normalize`], but skips the objects that `object` shares with `before`, which is normalized.
    pub fn normalize_changes(&self, object: &mut Value, before: &Value) {
        if let Some(normalized) = object.as_object().and_then(|map| normalized_object(self, map, before)) {
            *object = Value::Object(normalized);
        }
    }
}

/// The normalized object, or `None` if it is normalized already and so can stay shared.
fn normalized_object(def: &TypeDef, map: &Map, before: &Value) -> Option<Map> {
    if before.as_object().is_some_and(|before| before.is_copy_of(map)) || def.fields.iter().all(Field::is_preserved) {
        return None;
    }

    let mut changed: Option<Map> = None;
    // A type has many more fields than an object uses, so this iterates over the members.
    for (key, value) in map {
        let Some(field) = def.field(key).filter(|field| !field.is_preserved()) else { continue };
        let normalized = normalized_value(&field.shape, value, &before[key]);
        let is_absent = value.is_null() || counts_as_absent(field, normalized.as_ref().unwrap_or(value));
        let replacement = if is_absent { absent_value(field) } else { normalized };
        match replacement {
            Some(Value::Null) if value.is_null() => {}
            Some(new) => {
                changed.get_or_insert_with(|| map.clone()).insert(key.clone(), new);
            }
            None if is_absent => {
                changed.get_or_insert_with(|| map.clone()).shift_remove(key);
            }
            None => {}
        }
    }

    for field in def.fields.iter().filter(|field| matches!(field.absent, Absent::Zero | Absent::Null)) {
        if !map.contains_key(&field.name) {
            let member = absent_value(field).map(|placeholder| (field.name.to_string(), placeholder));
            changed.get_or_insert_with(|| map.clone()).extend(member);
        }
    }
    changed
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
fn absent_value(field: &Field) -> Option<Value> {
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
        Shape::Object(def) => normalized_object(def.get(), &Map::new(), &Value::Null).unwrap_or_default().into(),
    }
}

/// Whether an optional value that is not behind a pointer counts as not set.
fn is_dropped(shape: &Shape, value: &Value) -> bool {
    match shape {
        // Optional objects are pointers in Go, so an empty one is still set.
        Shape::Object(_) | Shape::Any | Shape::Quantity | Shape::IntOrString => false,
        _ => match value {
            Value::String(text) => text.is_empty(),
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::Bool(flag) => !flag,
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

/// The normalized value, or `None` if it is normalized already.
fn normalized_value(shape: &Shape, value: &Value, before: &Value) -> Option<Value> {
    let text = match (shape, value) {
        (Shape::Object(def), Value::Object(map)) => return normalized_object(def.get(), map, before).map(Value::from),
        (Shape::List(list), Value::Array(items)) => {
            let mut changed: Option<Vec<Value>> = None;
            for (index, item) in items.iter().enumerate() {
                if let Some(item) = normalized_item(&list.item, item, &before[index]) {
                    changed.get_or_insert_with(|| items.clone())[index] = item;
                }
            }
            return changed.map(Value::Array);
        }
        (Shape::Map(map), Value::Object(members)) if !value.is_copy_of(before) => {
            let mut changed: Option<Map> = None;
            for (key, member) in members {
                if let Some(member) = normalized_item(&map.value, member, &Value::Null) {
                    changed.get_or_insert_with(|| members.clone())[key] = member;
                }
            }
            return changed.map(Value::Object);
        }
        // Base64 may be line-wrapped or have non-zero trailing bits. The canonical form works with every decoder.
        (Shape::Bytes, Value::String(text)) => {
            let mut text = text.clone();
            base64::normalize(&mut text);
            text
        }
        (Shape::Quantity, _) if !value.is_null() => Quantity::from_value(value)?.to_string(),
        (Shape::Time, Value::String(text)) if value != before => meta::format_time(meta::parse_time(text)?),
        (Shape::MicroTime, Value::String(text)) => meta::format_micro_time(meta::parse_time(text)?),
        _ => return None,
    };

    (*value != text).then(|| text.into())
}

/// List items and map values are not pointers, so null becomes the zero value.
fn normalized_item(shape: &Shape, item: &Value, before: &Value) -> Option<Value> {
    if item.is_null() { Some(zero(shape)) } else { normalized_value(shape, item, before) }
}

#[cfg(test)]
mod tests {
    use crate::schema::Schema;
    use skiff_json::{Value, json};

    fn check(group: &str, kind: &str, mut object: Value, expected: Value) {
        let def = Schema::builtin(group, "v1", kind).expect("a type");
        def.normalize(&mut object);
        assert_eq!(object, expected);
        def.normalize(&mut object);
        assert_eq!(object, expected, "normalization is idempotent");
    }

    #[test]
    fn normalizes_like_a_round_trip_through_go_types() {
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

//! Builds types from CRD structural schemas (OpenAPI v3) and applies their defaults.
//!
//! Unlike built-in types, custom resources are not normalized: an empty list remains an empty list. Fields that are not
//! in the schema are pruned, and missing fields get their `default`.
//!
//! Source: Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions", on structural schemas,
//! pruning and defaulting.

use super::{Absent, Field, ListMerge, ListOwnership, ListShape, MapShape, Schema, Shape, TypeDef, TypeRef};
use skiff_json::{Map, Value};
use skiff_objects::size::Size;
use std::sync::Arc;

/// Maximum schema nesting depth.
pub(crate) const DEPTH_MAX: usize = 64;

/// Error for a schema that is not structural.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the schema at {path} cannot be used: {why}")]
pub struct NotStructural {
    /// Such as `properties.spec.properties.crew`, or `.` for the root.
    pub path: String,
    pub why: String,
}

impl TypeDef {
    /// Parses the root schema of an object (`{"type": "object", "properties": {"spec": ...}}`). `apiVersion`, `kind`
    /// and `metadata` always get their standard types.
    ///
    /// # Errors
    /// Fails if any part has a missing or unknown type.
    pub fn from_openapi(schema: &Value) -> Result<TypeDef, NotStructural> {
        let mut def = object(schema, "", 0)?;
        add_standard_fields(&mut def);
        if let Some(metadata) = def.fields.iter_mut().find(|field| field.name == "metadata") {
            metadata.absent = Absent::Zero;
        }
        Ok(def)
    }

    /// The value at a field path, or its default.
    pub fn value_at<'v>(&'v self, object: &'v Value, path: &[&str]) -> Option<&'v Value> {
        let (name, rest) = path.split_first()?;
        let field = self.field(name)?;
        let default = match &field.absent {
            Absent::Preserved { default, .. } => default.as_ref(),
            _ => None,
        };
        let member = object.get(*name).filter(|value| !value.is_null()).or(default)?;
        if rest.is_empty() { Some(member) } else { field.shape.object()?.value_at(member, rest) }
    }

    /// Applies schema defaults to missing fields. Null counts as missing unless the field is nullable. Idempotent.
    ///
    /// Stops once the defaults alone make the object [too large](skiff_objects::size) to write.
    pub fn fill(&self, object: &mut Value) {
        if let Some(map) = object.as_object_mut() {
            fill_object(self, map, &mut Size::default());
        }
    }
}

/// Adds `apiVersion`, `kind` and `metadata` to a type.
fn add_standard_fields(def: &mut TypeDef) {
    def.fields.retain(|field| !matches!(field.name.as_ref(), "apiVersion" | "kind" | "metadata"));
    let metadata = Schema::reference("meta.v1.ObjectMeta").map_or(Shape::Any, Shape::Object);
    let standard_fields = [("apiVersion", Shape::String), ("kind", Shape::String), ("metadata", metadata)];
    let absent = || Absent::Preserved { default: None, nullable: false };
    def.fields.splice(0..0, standard_fields.map(|(name, shape)| field(name.to_string(), shape, absent())));
}

fn fill_object(def: &TypeDef, map: &mut Map, added: &mut Size) {
    if def.open {
        for (_, value) in map.iter_mut().filter(|(name, _)| def.field(name).is_none()) {
            make_integers(value);
        }
    }

    for field in &def.fields {
        let Absent::Preserved { default, nullable } = &field.absent else { continue };
        let name = field.name.as_ref();
        match (map.get(name), default) {
            (Some(Value::Null), _) if *nullable => {}
            (None | Some(Value::Null), Some(_)) if added.is_too_large() => return,
            (None | Some(Value::Null), Some(default)) => {
                added.add(Size::of(default));
                added.bytes += name.len();
                map.insert(name.to_string(), default.clone());
            }
            (Some(Value::Null), None) => {
                map.shift_remove(name);
            }
            _ => {}
        }
        if let Some(value) = map.get_mut(name) {
            fill_value(&field.shape, value, added);
        }
    }
}

fn fill_value(shape: &Shape, value: &mut Value, added: &mut Size) {
    match (shape, value) {
        // Named types are built in and are defaulted by their kind's rules.
        (Shape::Object(TypeRef::Inline(def)), Value::Object(map)) => fill_object(def, map, added),
        (Shape::List(list), Value::Array(items)) => {
            for item in items.iter_mut() {
                fill_value(&list.item, item, added);
            }
        }
        (Shape::Map(map), Value::Object(members)) => {
            members.retain(|_, member| !(map.drops_null && member.is_null()));
            for member in members.values_mut() {
                fill_value(&map.value, member, added);
            }
        }
        (Shape::Int32 | Shape::Int64 | Shape::Number | Shape::IntOrString | Shape::Any, value) => make_integers(value),
        _ => {}
    }
}

/// Turns 2.0 into 2 at any depth, as Go's encoder does. A Go client cannot decode 2.0 into an integer field.
fn make_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(members) => members.values_mut().for_each(make_integers),
        Value::Number(number) if number.is_f64() => {
            let integral = number.as_f64().filter(|float| float.fract() == 0.0);
            if let Some(integer) = integral.and_then(|float| float.to_string().parse::<i64>().ok()) {
                *value = integer.into();
            }
        }
        _ => {}
    }
}

fn field(name: String, shape: Shape, absent: Absent) -> Field {
    Field { name: name.into(), shape, required: false, absent, retain_keys: false, replaces: false }
}

fn not_structural(path: &str, reason: impl Into<String>) -> NotStructural {
    let path = if path.is_empty() { "." } else { path };
    NotStructural { path: path.trim_start_matches('.').to_string(), why: reason.into() }
}

fn object(schema: &Value, path: &str, depth: usize) -> Result<TypeDef, NotStructural> {
    let required: Vec<&str> = list(schema, "required").filter_map(Value::as_str).collect();
    let mut def = TypeDef {
        atomic: text(schema, "x-kubernetes-map-type") == "atomic",
        open: flag(schema, "x-kubernetes-preserve-unknown-fields"),
        ..TypeDef::default()
    };

    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let shape = shape(property, &format!("{path}.properties.{name}"), depth + 1)?;
        let absent =
            Absent::Preserved { default: property.get("default").cloned(), nullable: flag(property, "nullable") };
        let mut field = field(name.clone(), shape, absent);
        field.required = required.contains(&name.as_str());
        def.fields.push(field);
    }

    if flag(schema, "x-kubernetes-embedded-resource") {
        add_standard_fields(&mut def);
    }
    Ok(def)
}

fn shape(schema: &Value, path: &str, depth: usize) -> Result<Shape, NotStructural> {
    if depth > DEPTH_MAX {
        return Err(not_structural(path, format!("schemas are nested more than {DEPTH_MAX} levels deep")));
    }
    if flag(schema, "x-kubernetes-int-or-string") {
        return Ok(Shape::IntOrString);
    }
    Ok(match text(schema, "type") {
        "string" => Shape::String,
        "boolean" => Shape::Bool,
        "number" => Shape::Number,
        "integer" if text(schema, "format") == "int32" => Shape::Int32,
        "integer" => Shape::Int64,
        "array" => list_shape(schema, path, depth)?,
        "object" => object_shape(schema, path, depth)?,
        "" if flag(schema, "x-kubernetes-preserve-unknown-fields") => Shape::Any,
        "" => {
            return Err(not_structural(
                path,
                "it has no type; set type, or x-kubernetes-preserve-unknown-fields: true",
            ));
        }
        other => return Err(not_structural(path, format!("unknown type {other:?}"))),
    })
}

fn object_shape(schema: &Value, path: &str, depth: usize) -> Result<Shape, NotStructural> {
    match schema.get("additionalProperties") {
        Some(value_schema @ Value::Object(_)) => {
            let value = shape(value_schema, &format!("{path}.additionalProperties"), depth + 1)?;
            let is_atomic = text(schema, "x-kubernetes-map-type") == "atomic";
            Ok(Shape::Map(Box::new(MapShape { value, atomic: is_atomic, drops_null: !flag(value_schema, "nullable") })))
        }
        Some(Value::Bool(true)) => {
            Ok(Shape::Map(Box::new(MapShape { value: Shape::Any, atomic: false, drops_null: false })))
        }
        _ => Ok(Shape::Object(TypeRef::Inline(Arc::new(object(schema, path, depth)?)))),
    }
}

fn list_shape(schema: &Value, path: &str, depth: usize) -> Result<Shape, NotStructural> {
    let items = schema.get("items").ok_or_else(|| not_structural(path, "an array without items"))?;
    let item = shape(items, &format!("{path}.items"), depth + 1)?;

    let ownership = match text(schema, "x-kubernetes-list-type") {
        "set" => ListOwnership::Set,
        "map" => {
            let keys: Vec<_> = list(schema, "x-kubernetes-list-map-keys").filter_map(Value::as_str).collect();
            if keys.is_empty() {
                return Err(not_structural(path, "a list of type map without x-kubernetes-list-map-keys"));
            }
            ListOwnership::Map(keys.into_iter().map(|key| key.to_string().into()).collect())
        }
        _ => ListOwnership::Atomic,
    };
    Ok(Shape::List(Box::new(ListShape { item, ownership, merge: ListMerge::Replace })))
}

pub(crate) fn text<'a>(schema: &'a Value, key: &str) -> &'a str {
    schema.get(key).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn flag(schema: &Value, key: &str) -> bool {
    schema.get(key).and_then(Value::as_bool).unwrap_or_default()
}

pub(crate) fn list<'a>(schema: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    schema.get(key).and_then(Value::as_array).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn boats() -> TypeDef {
        let schema = json!({"type": "object", "properties": {
            "metadata": {"type": "object"},
            "spec": {"type": "object", "required": ["sail"], "properties": {
                "sail": {"type": "string"},
                "length": {"type": "integer", "format": "int32", "default": 7},
                "speed": {"x-kubernetes-int-or-string": true},
                "flags": {"type": "object", "additionalProperties": {"type": "string"}},
                "crew": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                    "items": {"type": "object", "properties": {"name": {"type": "string"}, "role": {"type": "string", "default": "hand"}}}},
                "cargo": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            }},
        }});
        TypeDef::from_openapi(&schema).expect("a schema")
    }

    #[test]
    fn preserves_declared_fields_and_prunes_others() {
        let check = |input: Value, unknown: &[&str], expected: Value| {
            let mut object = input;
            let found: Vec<String> = boats().prune(&mut object).into_iter().map(|field| field.path).collect();
            assert_eq!(found, unknown);
            boats().normalize(&mut object);
            boats().fill(&mut object);
            assert_eq!(object["spec"], expected);
            let normalized_once = object.clone();
            boats().normalize(&mut object);
            boats().fill(&mut object);
            assert_eq!(object, normalized_once, "normalization is idempotent");
        };

        check(json!({"spec": {}}), &[], json!({"length": 7}));
        check(
            json!({"spec": {"length": 0, "sail": "", "crew": []}}),
            &[],
            json!({"length": 0, "sail": "", "crew": []}),
        );
        check(json!({"spec": {"length": 1, "mast": {"a": 1}}}), &["spec.mast"], json!({"length": 1}));
        check(
            json!({"spec": {"length": 1, "crew": [{"name": "a", "x": 1}, {"name": "b", "role": "cook"}], "cargo": {"y": [1]}}}),
            &["spec.crew[0].x"],
            json!({"length": 1, "crew": [{"name": "a", "role": "hand"}, {"name": "b", "role": "cook"}], "cargo": {"y": [1]}}),
        );

        assert_eq!(boats().type_error(&json!({"spec": {"length": "x"}})), None, "left to constraint validation");
        assert!(
            boats().type_error(&json!({"metadata": {"labels": {"a": 1}}})).is_some(),
            "metadata always has the standard schema"
        );
    }

    #[test]
    fn missing_value_falls_back_to_default() {
        let check = |object: Value, path: &[&str], expected: Option<Value>| {
            assert_eq!(boats().value_at(&object, path).cloned(), expected, "{object} {path:?}");
        };

        check(json!({"spec": {"length": 3}}), &["spec", "length"], Some(json!(3)));
        check(json!({"spec": {"length": null}}), &["spec", "length"], Some(json!(7)));
        check(json!({"spec": {}}), &["spec", "length"], Some(json!(7)));
        check(json!({}), &["spec", "length"], None);
        check(json!({"spec": {}}), &["spec", "sail"], None);
        check(json!({"spec": {"odd": 1}}), &["spec", "odd"], None);
    }

    #[test]
    fn preserves_null_in_nullable_fields() {
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "string", "default": "d"}, "b": {"type": "string"}, "c": {"type": "string", "nullable": true, "default": "d"},
            "m": {"type": "object", "additionalProperties": {"type": "string"}}, "l": {"type": "array", "items": {"type": "string"}}}});
        let mut object = json!({"a": null, "b": null, "c": null, "m": {"x": null, "y": ""}, "l": [null]});
        TypeDef::from_openapi(&schema).expect("a schema").fill(&mut object);

        assert_eq!(object, json!({"a": "d", "c": null, "m": {"y": ""}, "l": [null]}));
    }

    /// An embedded resource has `apiVersion`, `kind` and `metadata` regardless of its schema.
    #[test]
    fn embedded_objects_have_metadata() {
        let inner = json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
        let schema = json!({"type": "object", "properties": {"template": inner}});
        let mut object = json!({"template": {"kind": "Pod", "metadata": {"name": "x", "odd": 1}, "spec": {"kept": 1}}});
        let unknown = TypeDef::from_openapi(&schema).expect("a schema").prune(&mut object);

        assert_eq!(unknown.iter().map(|u| u.path.as_str()).collect::<Vec<_>>(), ["template.metadata.odd"]);
        assert_eq!(object["template"], json!({"kind": "Pod", "metadata": {"name": "x"}, "spec": {"kept": 1}}));
    }

    #[test]
    fn rejects_non_structural_schemas() {
        let check = |schema: Value, path: &str, fragment: &str| {
            let error = TypeDef::from_openapi(&schema).expect_err(path);
            assert_eq!(error.path, path);
            assert!(error.why.contains(fragment), "{error}");
        };

        let with_spec = |spec: Value| json!({"type": "object", "properties": {"spec": spec}});
        check(with_spec(json!({})), "properties.spec", "no type");
        check(with_spec(json!({"type": "text"})), "properties.spec", "unknown type");
        check(with_spec(json!({"type": "array"})), "properties.spec", "without items");

        let list = json!({"type": "array", "x-kubernetes-list-type": "map", "items": {"type": "object"}});
        check(with_spec(list), "properties.spec", "list-map-keys");
        for wrap in [
            |inner: Value| json!({"type": "array", "items": inner}),
            |inner| json!({"type": "object", "properties": {"a": inner}}),
        ] {
            let deep = (0..100).fold(json!({"type": "string"}), |inner, _| wrap(inner));
            let error = TypeDef::from_openapi(&with_spec(deep)).expect_err("too deep");
            assert!(error.why.contains("levels deep"), "{error}");
        }
    }
}

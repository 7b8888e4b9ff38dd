//! CEL types and size limits derived from a CRD structural schema.
//!
//! Fields with no type, or with a name that cannot be escaped, are not visible to expressions. In metadata, only `name`
//! and `generateName` are visible.
//!
//! Source: Kubernetes documentation, "Validation rules". The sizes match the reference server.

use super::{Fields, Schema, Type};
use crate::cel::escape::escaped;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeMap;

/// Maximum request size in bytes.
pub(crate) const REQUEST_BYTES: u64 = 3 * 1024 * 1024;
/// Maximum schema nesting depth.
const DEPTH_MAX: usize = 64;
/// Maximum JSON size of a timestamp or duration, in bytes.
const TIME_BYTES_MAX: u64 = 32;
/// JSON size of a date, in bytes.
const DATE_BYTES: u64 = 12;

/// The type and size limits that a schema declares for a value.
#[derive(Debug)]
pub(crate) struct Declared {
    shape: Shape,
    /// Maximum characters of a string, items of a list or entries of a map. Zero for other types.
    pub size_max: u64,
    /// Minimum JSON size of the value.
    pub bytes_min: u64,
}

#[derive(Debug)]
enum Shape {
    Plain(Type<'static>),
    List(Box<Declared>),
    Map(Box<Declared>),
    /// Keyed by escaped field name.
    Object(BTreeMap<String, Declared>),
}

/// A map key. Its length is never counted.
pub(crate) static KEY: Declared = Declared { shape: Shape::Plain(Type::String), size_max: 0, bytes_min: 2 };

impl Declared {
    /// Reads a schema, or returns `None` if the value is not visible to CEL. `is_object` means that it has
    /// `apiVersion`, `kind` and `metadata`.
    pub fn read(schema: &Value, is_object: bool) -> Option<Declared> {
        read(schema, is_object, DEPTH_MAX)
    }

    pub fn kind(&self) -> Type<'_> {
        match &self.shape {
            Shape::Plain(kind) => kind.clone(),
            Shape::List(item) => Type::list(item.kind()),
            Shape::Map(value) => Type::map(value.kind()),
            Shape::Object(_) => Type::Schema(Schema(self)),
        }
    }

    /// The item type of a list or the value type of a map.
    pub fn inner(&self) -> Option<&Declared> {
        match &self.shape {
            Shape::List(inner) | Shape::Map(inner) => Some(inner),
            _ => None,
        }
    }

    pub fn key(&self) -> Option<&'static Declared> {
        matches!(self.shape, Shape::Map(_)).then_some(&KEY)
    }

    /// Looks up a field by escaped name. Reserved words may be left unescaped.
    pub fn field(&self, identifier: &str) -> Option<&Declared> {
        let Shape::Object(fields) = &self.shape else { return None };
        fields.get(identifier).or_else(|| fields.get(&format!("__{identifier}__")))
    }

    /// Looks up a field by its schema name.
    pub fn property(&self, name: &str) -> Option<&Declared> {
        let Shape::Object(fields) = &self.shape else { return None };
        fields.get(&escaped(name)?)
    }

    fn plain(kind: Type<'static>, size_max: u64, bytes_min: u64) -> Declared {
        Declared { shape: Shape::Plain(kind), size_max, bytes_min }
    }
}

impl Fields for Declared {
    fn type_name(&self) -> String {
        "object".into()
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        Declared::field(self, name).map(Declared::kind)
    }

    fn is_nominal(&self) -> bool {
        true
    }
}

fn read(schema: &Value, is_object: bool, depth: usize) -> Option<Declared> {
    let child_depth = depth.checked_sub(1)?;
    if meta::bool_at(schema, &["x-kubernetes-int-or-string"]) {
        return Some(Declared::plain(Type::Dyn, text_max(schema), 1));
    }
    match meta::str_at(schema, &["type"]) {
        "array" => {
            let item = inner(schema.get("items")?, child_depth)?;
            let size_max = limit(schema, "maxItems").unwrap_or((REQUEST_BYTES - 2) / (item.bytes_min + 1));
            Some(Declared { shape: Shape::List(Box::new(item)), size_max, bytes_min: 2 })
        }
        "object" => match schema.get("additionalProperties").filter(|values| values.is_object()) {
            Some(values) => {
                let value = inner(values, child_depth)?;
                let size_max = limit(schema, "maxProperties").unwrap_or((REQUEST_BYTES - 2) / (value.bytes_min + 6));
                Some(Declared { shape: Shape::Map(Box::new(value)), size_max, bytes_min: 2 })
            }
            None => Some(object(schema, is_object, child_depth)),
        },
        "string" => Some(text(schema)),
        "boolean" => Some(Declared::plain(Type::Bool, 0, 4)),
        "number" => Some(Declared::plain(Type::Double, 0, 1)),
        "integer" => Some(Declared::plain(Type::Int, 0, 1)),
        _ => None,
    }
}

fn inner(schema: &Value, depth: usize) -> Option<Declared> {
    read(schema, meta::bool_at(schema, &["x-kubernetes-embedded-resource"]), depth)
}

fn object(schema: &Value, is_object: bool, depth: usize) -> Declared {
    let identity_fields = if is_object && !declares_identity(schema) { identity().into() } else { BTreeMap::new() };
    let required: Vec<&str> = meta::list_at(schema, &["required"]).iter().filter_map(Value::as_str).collect();
    let properties = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    let properties = properties.filter(|(name, _)| !identity_fields.contains_key(*name));
    // A field with a default may be omitted.
    let has_no_default = |property: &Value| property.get("default").is_none_or(Value::is_null);

    let mut fields = BTreeMap::new();
    let mut bytes_min = 2;
    let mut add = |name: &str, field: Declared, has_no_default: bool| {
        if has_no_default && required.contains(&name) {
            bytes_min += name.len() as u64 + field.bytes_min + 4;
        }
        fields.extend(escaped(name).map(|identifier| (identifier, field)));
    };
    for (name, property) in properties {
        if let Some(field) = inner(property, depth) {
            add(name, field, has_no_default(property));
        }
    }
    for (name, field) in identity_fields {
        add(&name, field, true);
    }

    Declared { shape: Shape::Object(fields), size_max: 0, bytes_min }
}

/// The fields that every Kubernetes object has.
fn identity() -> [(String, Declared); 3] {
    let text = || Declared::plain(Type::String, REQUEST_BYTES - 2, 2);
    let names = ["name", "generateName"].map(|name| (name.to_string(), text()));
    let metadata = Declared { shape: Shape::Object(names.into()), size_max: 0, bytes_min: 2 };
    [("apiVersion".into(), text()), ("kind".into(), text()), ("metadata".into(), metadata)]
}

/// Whether the schema declares all of those fields itself, in which case its limits apply.
fn declares_identity(schema: &Value) -> bool {
    let is_string = |path: &[&str]| meta::str_at(schema, path) == "string";
    is_string(&["properties", "apiVersion", "type"])
        && is_string(&["properties", "kind", "type"])
        && is_string(&["properties", "metadata", "properties", "name", "type"])
        && is_string(&["properties", "metadata", "properties", "generateName", "type"])
}

fn text(schema: &Value) -> Declared {
    match meta::str_at(schema, &["format"]) {
        "byte" => Declared::plain(Type::Bytes, limit(schema, "maxLength").unwrap_or(REQUEST_BYTES - 2), 2),
        "duration" => Declared::plain(Type::Duration, TIME_BYTES_MAX, 3),
        "date" => Declared::plain(Type::Timestamp, DATE_BYTES, DATE_BYTES),
        "date-time" => Declared::plain(Type::Timestamp, TIME_BYTES_MAX, 21),
        _ => Declared::plain(Type::String, text_max(schema), 2),
    }
}

/// Maximum string size in bytes, at up to four bytes per character.
fn text_max(schema: &Value) -> u64 {
    let choices = meta::list_at(schema, &["enum"]);
    match limit(schema, "maxLength") {
        Some(length) => length.saturating_mul(4),
        None if choices.is_empty() => REQUEST_BYTES - 2,
        None => choices.iter().filter_map(Value::as_str).map(|choice| choice.len() as u64).max().unwrap_or(0),
    }
}

/// Reads a schema limit. Negative values become zero.
fn limit(schema: &Value, key: &str) -> Option<u64> {
    schema.get(key)?.as_i64().map(|limit| u64::try_from(limit).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn fields_have_the_types_of_their_schemas() {
        let of = |schema: Value| json!({"type": "object", "properties": {"a-b": schema}});
        let check = |schema: Value, expected: Option<&str>| {
            let declared = Declared::read(&of(schema.clone()), false).expect("an object");
            let found = Fields::field(&declared, "a__dash__b").map(|kind| kind.to_string());
            assert_eq!(found.as_deref(), expected, "{schema}");
        };

        check(json!({"type": "string"}), Some("string"));
        check(json!({"type": "string", "format": "date-time"}), Some("timestamp"));
        check(json!({"type": "string", "format": "date"}), Some("timestamp"));
        check(json!({"type": "string", "format": "duration"}), Some("duration"));
        check(json!({"type": "string", "format": "byte"}), Some("bytes"));
        check(json!({"type": "string", "format": "uuid", "nullable": true}), Some("string"));
        check(json!({"type": "integer"}), Some("int"));
        check(json!({"type": "number"}), Some("double"));
        check(json!({"type": "boolean"}), Some("bool"));
        check(json!({"x-kubernetes-int-or-string": true}), Some("dyn"));
        check(json!({"type": "array", "items": {"type": "integer"}}), Some("list(int)"));
        check(json!({"type": "object", "additionalProperties": {"type": "integer"}}), Some("map(string, int)"));
        check(json!({"type": "object"}), Some("object"));
        check(json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}), Some("object"));

        // Untyped fields are invisible, and so are containers of untyped values.
        check(json!({"x-kubernetes-preserve-unknown-fields": true}), None);
        check(json!({"type": "array", "items": {"x-kubernetes-preserve-unknown-fields": true}}), None);

        let unknown = json!({"x-kubernetes-preserve-unknown-fields": true});
        check(json!({"type": "object", "additionalProperties": unknown}), None);
    }

    #[test]
    fn objects_expose_name_fields() {
        let schema =
            json!({"type": "object", "properties": {"metadata": {"type": "object"}, "spec": {"type": "object"}}});
        let fields = |is_object: bool, below: &[&str]| -> Vec<String> {
            let root = Declared::read(&schema, is_object).expect("an object");
            let found = below.iter().try_fold(&root, |at, name| at.field(name)).expect("a field");
            let Shape::Object(fields) = &found.shape else { panic!("{found:?}") };
            fields.keys().cloned().collect()
        };

        assert_eq!(fields(true, &[]), ["apiVersion", "kind", "metadata", "spec"]);
        assert_eq!(fields(true, &["metadata"]), ["generateName", "name"]);
        assert_eq!(fields(false, &["metadata"]), Vec::<String>::new());
    }
}

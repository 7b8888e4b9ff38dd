//! Validation of CRD schema keywords and their combinations. The rules apply to every subschema, including those in
//! compositions.
//!
//! Source: Kubernetes API reference, `JSONSchemaProps`.

use crate::common::check::{
    Errors, Path, entries, field, flag, indexed, one_of, one_of_if_set, shown, some, strings, text,
};
use crate::crd::constraints::Pattern;
use crate::field_error::FieldError;
use skiff_json::Value;
use std::collections::HashSet;

/// How deeply schemas may be nested.
const DEPTH_MAX: usize = 64;
pub(super) const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const MAP_KEYS: &str = "x-kubernetes-list-map-keys";
pub(super) const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// Whether a keyword has a value other than its zero value.
pub(super) fn is_set(schema: &Value, key: &str) -> bool {
    let is_empty = |value: &Value| {
        value.as_object().is_some_and(|members| members.is_empty()) || value.as_array().is_some_and(Vec::is_empty)
    };
    let has_no_zero =
        matches!(key, "default" | "items" | "not" | "additionalProperties" | "additionalItems" | LIST_TYPE | MAP_TYPE);
    let is_zero = |value: &Value| *value == false || *value == "" || is_empty(value);

    some(schema, key).is_some_and(|value| has_no_zero || !is_zero(value))
}

/// Validates a schema recursively. Returns whether it is well-formed enough for the structural checks.
pub(super) fn check(errors: &mut Errors, schema: &Value, path: &Path, depth: usize) -> bool {
    if depth > DEPTH_MAX {
        let detail = format!("schemas are nested more than {DEPTH_MAX} levels deep");
        errors.push(FieldError::invalid_without_value(path, detail));
        return false;
    }

    let mut is_well_formed = check_supported(errors, schema, path);
    if !text(schema, "type").is_empty() {
        one_of(errors, schema, "type", path, &TYPES);
    }
    if flag(schema, "uniqueItems") {
        let detail = "is not supported; use x-kubernetes-list-type: set";
        errors.push(FieldError::forbidden(path.child("uniqueItems"), detail));
    }
    if let Some(pattern) = some(schema, "pattern").and_then(Value::as_str)
        && let Some(error) = Pattern::new(pattern).problem()
    {
        let detail = format!("the regular expression is invalid: {error}");
        errors.push(FieldError::invalid(path.child("pattern"), pattern, detail));
    }

    additional_properties(errors, schema, path);
    topology(errors, schema, path);

    for key in ["items", "additionalProperties", "not"] {
        if let Some(subschema) = some(schema, key).filter(|subschema| subschema.is_object()) {
            is_well_formed &= check(errors, subschema, &path.child(key), depth + 1);
        }
    }
    for (name, subschema) in entries(schema, "properties") {
        is_well_formed &= check(errors, subschema, &path.child("properties").key(name), depth + 1);
    }
    for (subschema, subschema_path) in
        ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| indexed(schema, key, path))
    {
        is_well_formed &= check(errors, subschema, &subschema_path, depth + 1);
    }
    is_well_formed
}

/// Reports JSON Schema features that CRDs do not support. Returns true if there are none.
fn check_supported(errors: &mut Errors, schema: &Value, path: &Path) -> bool {
    let error_count = errors.len();
    for key in ["id", "$ref", "definitions", "dependencies", "patternProperties", "additionalItems"] {
        if is_set(schema, key) {
            errors.push(FieldError::forbidden(path.child(key), format!("{key} is not supported")));
        }
    }
    if some(schema, "items").is_some_and(|items| !items.is_object()) {
        errors.push(FieldError::forbidden(path.child("items"), "must be one schema, which applies to every item"));
    }
    if some(schema, PRESERVE).is_some_and(|value| *value == false) {
        errors.push(FieldError::invalid(path.child(PRESERVE), false, "cannot be false; leave it out instead"));
    }

    errors.len() == error_count
}

fn additional_properties(errors: &mut Errors, schema: &Value, path: &Path) {
    let detail = match some(schema, "additionalProperties") {
        Some(Value::Bool(false)) => "additionalProperties cannot be set to false",
        Some(other) if !other.is_boolean() && !other.is_object() => "must be a schema or true",
        Some(_) if is_set(schema, "properties") => "set properties or additionalProperties, not both",
        _ => return,
    };
    errors.push(FieldError::forbidden(path.child("additionalProperties"), detail));
}

/// Validates the list and map merge keywords.
fn topology(errors: &mut Errors, schema: &Value, path: &Path) {
    for (key, kind, values) in
        [(MAP_TYPE, "object", &["atomic", "granular"][..]), (LIST_TYPE, "array", &["atomic", "map", "set"])]
    {
        if some(schema, key).is_some() && text(schema, "type") != kind {
            let detail = format!("must be {kind} if {key} is specified");
            errors.push(FieldError::invalid(path.child("type"), text(schema, "type"), detail));
        }
        one_of_if_set(errors, schema, key, path, values);
    }

    let list_type = text(schema, LIST_TYPE);
    let items = field(schema, "items");
    let items_path = path.child("items");
    if list_type != "map" && is_set(schema, MAP_KEYS) {
        let detail = format!("must be map if {MAP_KEYS} is non-empty");
        errors.push(FieldError::invalid(path.child(LIST_TYPE), list_type, detail));
    }
    if matches!(list_type, "set" | "map") && flag(items, "nullable") {
        let detail = format!("cannot be nullable when {LIST_TYPE} is {list_type}");
        errors.push(FieldError::forbidden(items_path.child("nullable"), detail));
    }

    // Lists are atomic by default, but objects are not.
    let granular_key = match text(items, "type") {
        "array" if !matches!(text(items, LIST_TYPE), "" | "atomic") => Some(LIST_TYPE),
        "object" if text(items, MAP_TYPE) != "atomic" => Some(MAP_TYPE),
        _ => None,
    };
    match (list_type, granular_key) {
        ("set", Some(key)) => {
            let detail = format!("the items of a list with {LIST_TYPE}=set must be atomic");
            errors.push(FieldError::invalid(items_path.child(key), shown(items, LIST_TYPE), detail));
        }
        ("map", _) => map_keys(errors, schema, path),
        _ => {}
    }
}

/// The items of a map list must be objects whose keys are scalars that are always present.
fn map_keys(errors: &mut Errors, schema: &Value, path: &Path) {
    if !is_set(schema, MAP_KEYS) {
        errors.push(FieldError::required(path.child(MAP_KEYS), format!("a list with {LIST_TYPE}=map needs its keys")));
    }

    let items_path = path.child("items");
    let Some(items) = some(schema, "items") else {
        return errors.push(FieldError::required(
            items_path,
            format!("a list with {LIST_TYPE}=map needs a schema for its items"),
        ));
    };
    let is_object = text(items, "type") == "object";
    if !is_object {
        let detail = format!("the items of a list with {LIST_TYPE}=map must be objects");
        errors.push(FieldError::invalid(items_path.child("type"), text(items, "type"), detail));
    }

    let required_keys: HashSet<&str> = strings(items, "required").collect();
    let mut seen = HashSet::new();
    for key in strings(schema, MAP_KEYS) {
        let property = some(field(items, "properties"), key);
        if is_object && (property.is_none() || !seen.insert(key)) {
            let detail = "entries must all be names of item properties, each once";
            errors.push(FieldError::invalid(path.child(MAP_KEYS), key, detail));
        }

        let Some(property) = property else { continue };
        let key_path = items_path.child("properties").key(key);
        let prefix = format!("this property is in {MAP_KEYS}, so it");
        if is_object && matches!(text(property, "type"), "array" | "object") {
            let detail = format!("{prefix} must be a scalar");
            errors.push(FieldError::invalid(key_path.child("type"), text(property, "type"), detail));
        }
        if !required_keys.contains(key) && some(property, "default").is_none() {
            let detail = format!("{prefix} has to be required or have a default");
            errors.push(FieldError::required(key_path.child("default"), detail));
        }
        if flag(property, "nullable") {
            errors.push(FieldError::forbidden(key_path.child("nullable"), format!("{prefix} cannot be nullable")));
        }
    }
}

/// With the status subresource, spec and status are validated separately, so the root must not relate them through a
/// composition.
pub(super) fn root_with_status(errors: &mut Errors, schema: &Value, path: &Path) {
    const ALLOWED: &str = "description type format title maximum exclusiveMaximum minimum exclusiveMinimum maxLength minLength pattern maxItems \
        minItems uniqueItems multipleOf required items properties externalDocs example x-kubernetes-preserve-unknown-fields x-kubernetes-validations";
    let mut keys = schema.as_object().into_iter().flat_map(|keywords| keywords.keys());
    if let Some(key) = keys.find(|key| is_set(schema, key) && !ALLOWED.split(' ').any(|allowed| allowed == *key)) {
        let detail = format!("{key} is not allowed at the root of the schema if the status subresource is enabled");
        errors.push(FieldError::invalid_without_value(path, detail));
    }
}

//! Structural schema validation: every value has exactly one type, and compositions only restrict values.
//!
//! Source: Kubernetes documentation, "Specifying a structural schema".

use super::keywords::{self, PRESERVE, is_set};
use crate::common::check::{Errors, Path, entries, field, flag, indexed, list, some, text};
use crate::crd::constraints::Constraints;
use crate::field_error::FieldError;
use skiff_json::{Value, json};

/// Maximum errors reported per schema, which may have thousands of nodes.
const PROBLEMS_MAX: usize = 100;
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// A schema's position, which determines its required keywords.
#[derive(Clone, Copy, PartialEq)]
enum Level {
    Root,
    Item,
    Field,
}

pub(super) fn check(errors: &mut Errors, schema: &Value, path: &Path) {
    let initial_count = errors.len();
    if flag(schema, "nullable") {
        errors.push(FieldError::forbidden(path.child("nullable"), "the object itself cannot be null"));
    }

    // This also bounds the recursion depth of the checks below.
    let is_well_formed = keywords::check(errors, schema, path, 0);
    if is_well_formed && has_schema_keyword(schema) {
        if errors.len() == initial_count {
            errors.push(FieldError::invalid(path, "", "$schema is not supported"));
        }
    } else if is_well_formed {
        let error_count = errors.len();
        structure(errors, schema, Level::Root, path);
        for (subschema, subschema_path) in compositions(schema, path) {
            check_declared(errors, subschema, &subschema_path, schema, path);
        }
        if errors.len() == error_count {
            defaults(errors, schema, path);
        }
    }
    errors.truncate(initial_count + PROBLEMS_MAX);
}

fn structure(errors: &mut Errors, schema: &Value, level: Level, path: &Path) {
    kind(errors, schema, level, path);

    match some(schema, "items") {
        Some(items) => structure(errors, items, Level::Item, &path.child("items")),
        None if text(schema, "type") == "array" => {
            errors.push(FieldError::required(path.child("items"), "must be specified"))
        }
        None => {}
    }
    if let Some(subschema) = some(schema, "additionalProperties").filter(|subschema| subschema.is_object()) {
        structure(errors, subschema, Level::Field, &path.child("additionalProperties"));
    }
    for (name, subschema) in entries(schema, "properties") {
        structure(errors, subschema, Level::Field, &path.child("properties").key(name));
    }

    for key in [PRESERVE, EMBEDDED].into_iter().filter(|key| flag(schema, key) && flag(schema, INT_OR_STRING)) {
        errors.push(FieldError::invalid(path.child(key), true, format!("must be false if {INT_OR_STRING} is true")));
    }
    if level == Level::Root || flag(schema, EMBEDDED) {
        resource(errors, schema, level == Level::Root, path);
    }
    check_compositions(errors, schema, path, true);
}

fn kind(errors: &mut Errors, schema: &Value, level: Level, path: &Path) {
    let kind = text(schema, "type");
    let type_path = path.child("type");
    if flag(schema, EMBEDDED) && kind != "object" {
        errors.push(FieldError::invalid(type_path, kind, format!("must be object if {EMBEDDED} is true")));
    } else if kind.is_empty() && (level == Level::Root || !flag(schema, INT_OR_STRING)) && !flag(schema, PRESERVE) {
        let detail = match level {
            Level::Root => "the root of the schema needs a type",
            Level::Item => "the items of a list need a type",
            Level::Field => "each property needs a type",
        };
        errors.push(FieldError::required(type_path, detail));
    } else if level == Level::Root && !matches!(kind, "" | "object") {
        errors.push(FieldError::invalid(type_path, kind, "the root of the schema must have the type object"));
    }
}

/// Validates the schema of a complete object: the root or an embedded resource.
fn resource(errors: &mut Errors, schema: &Value, is_root: bool, path: &Path) {
    if some(schema, "additionalProperties").is_some() {
        let detail = "must not be used at the root or in an embedded resource";
        errors.push(FieldError::forbidden(path.child("additionalProperties"), detail));
    }
    if flag(schema, EMBEDDED) && !flag(schema, PRESERVE) && !is_set(schema, "properties") {
        let detail = format!("an object with {EMBEDDED} needs properties or {PRESERVE}");
        errors.push(FieldError::required(path.child("properties"), detail));
    }

    for (name, kind) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        let Some(subschema) = some(field(schema, "properties"), name) else { continue };
        let property_path = path.child("properties").key(name);
        if text(subschema, "type") != kind {
            errors.push(FieldError::invalid(
                property_path.child("type"),
                text(subschema, "type"),
                format!("must be {kind}"),
            ));
        }
        if is_root && some(subschema, "default").is_some() {
            errors.push(FieldError::forbidden(
                property_path.child("default"),
                format!("must not be set in top-level {name}"),
            ));
        }

        let restricting_keywords = ["additionalProperties", PRESERVE, "nullable", "anyOf", "oneOf", "allOf", "not"];
        let restricts_more = || {
            entries(subschema, "properties").any(|(key, _)| !matches!(key, "name" | "generateName"))
                || restricting_keywords.iter().any(|key| is_set(subschema, key))
        };
        if is_root && name == "metadata" && restricts_more() {
            let detail = "a schema can restrict only name and generateName of the metadata";
            errors.push(FieldError::forbidden(property_path, detail));
        }
    }
}

fn compositions<'a>(schema: &'a Value, path: &'a Path) -> impl Iterator<Item = (&'a Value, Path)> {
    let listed = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| indexed(schema, key, path));
    listed.chain(some(schema, "not").map(|subschema| (subschema, path.child("not"))))
}

/// The compositions of a schema. With `allows_types`, an `anyOf` may spell out "integer or string", there or in the
/// first `allOf`.
fn check_compositions(errors: &mut Errors, schema: &Value, path: &Path, allows_types: bool) {
    let is_type = |branch: &Value, kind: &str| {
        skiff_types::meta::equal_except(branch, &json!({"type": kind}), &["example", "externalDocs"])
    };
    let are_types =
        |types: &[Value]| matches!(types, [first, second] if is_type(first, "integer") && is_type(second, "string"));
    let [own_types, first_all_of_types] = [schema, list(schema, "allOf").first().unwrap_or(&Value::Null)]
        .map(|parent| some(parent, "anyOf").filter(|_| allows_types && are_types(list(parent, "anyOf"))));

    for (subschema, subschema_path) in compositions(schema, path) {
        if own_types.is_some() && list(schema, "anyOf").iter().any(|branch| std::ptr::eq(branch, subschema)) {
            continue;
        }
        let is_first = list(schema, "allOf").first().is_some_and(|first| std::ptr::eq(first, subschema));
        check_composition_branch(errors, subschema, &subschema_path, is_first && first_all_of_types.is_some());
    }
}

/// A schema in a composition may restrict values, but not describe them.
fn check_composition_branch(errors: &mut Errors, schema: &Value, path: &Path, allows_types: bool) {
    const DESCRIBING: [&str; 13] = [
        "type",
        "additionalProperties",
        "title",
        "description",
        "default",
        "nullable",
        PRESERVE,
        EMBEDDED,
        INT_OR_STRING,
        "x-kubernetes-list-type",
        "x-kubernetes-list-map-keys",
        "x-kubernetes-map-type",
        "x-kubernetes-validations",
    ];

    for key in DESCRIBING.into_iter().filter(|key| is_set(schema, key)) {
        errors.push(FieldError::forbidden(path.child(key), "is not allowed inside allOf, anyOf, oneOf or not"));
    }

    for (name, subschema) in entries(schema, "properties") {
        let property_path = path.child("properties").key(name);
        if name == "metadata" {
            errors.push(FieldError::forbidden(
                &property_path,
                "metadata cannot be restricted inside allOf, anyOf, oneOf or not",
            ));
        }
        check_composition_branch(errors, subschema, &property_path, false);
    }
    if let Some(subschema) = some(schema, "items") {
        check_composition_branch(errors, subschema, &path.child("items"), false);
    }
    check_compositions(errors, schema, path, allows_types);
}

/// Every field in a root composition must also be declared in `outer`. Upstream checks no other compositions.
fn check_declared(errors: &mut Errors, schema: &Value, path: &Path, outer: &Value, outer_path: &Path) {
    for (subschema, subschema_path) in compositions(schema, path) {
        check_declared(errors, subschema, &subschema_path, outer, outer_path);
    }

    let properties = entries(schema, "properties").map(|(name, subschema)| {
        let declared = some(field(outer, "properties"), name).or(some(outer, "additionalProperties"));
        (subschema, path.child("properties").key(name), declared, outer_path.child("properties").key(name))
    });
    let items = some(schema, "items")
        .map(|subschema| (subschema, path.child("items"), some(outer, "items"), outer_path.child("items")));

    for (subschema, subschema_path, declared, declared_path) in properties.chain(items) {
        match declared {
            Some(declared) => check_declared(errors, subschema, &subschema_path, declared, &declared_path),
            None => errors.push(FieldError::required(
                declared_path,
                format!("declare it here too, since {} uses it", String::from(subschema_path)),
            )),
        }
    }
}

/// Defaults must be valid against their own schema.
fn defaults(errors: &mut Errors, schema: &Value, path: &Path) {
    if let Some(default) = some(schema, "default") {
        let mut violations = Vec::new();
        Constraints::read(schema).check(default, None, &mut violations);
        let default_path = String::from(path.child("default"));
        let kind = text(schema, "type");
        if !kind.is_empty() && !keywords::TYPES.contains(&kind) {
            errors.push(FieldError::invalid(&default_path, default.clone(), format!("must be of type {kind}")));
        }
        if has_unknown_fields(schema, default) {
            errors.push(FieldError::invalid(
                &default_path,
                default.clone(),
                "has fields that the schema does not declare",
            ));
        }
        let full_path = |field: &str| {
            if field.is_empty() || field == "<nil>" { default_path.clone() } else { format!("{default_path}.{field}") }
        };
        errors.extend(violations.into_iter().map(|error| {
            let field = full_path(&error.field);
            error.at(field)
        }));
    }

    for (key, subschema) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        defaults(errors, subschema, &path.child("properties").key(key));
    }
    for key in ["items", "additionalProperties"] {
        if let Some(subschema) = some(schema, key).filter(|subschema| subschema.is_object()) {
            defaults(errors, subschema, &path.child(key));
        }
    }
}

/// Whether pruning would remove something from the value.
fn has_unknown_fields(schema: &Value, value: &Value) -> bool {
    let is_unknown = |(key, member): (&String, &Value)| match some(field(schema, "properties"), key)
        .or(some(schema, "additionalProperties"))
    {
        _ if flag(schema, EMBEDDED) && matches!(key.as_str(), "apiVersion" | "kind" | "metadata") => false,
        Some(subschema) => subschema.is_object() && has_unknown_fields(subschema, member),
        None => !flag(schema, PRESERVE),
    };
    match value {
        Value::Object(members) => members.iter().any(is_unknown),
        Value::Array(items) => {
            some(schema, "items").is_some_and(|subschema| items.iter().any(|item| has_unknown_fields(subschema, item)))
        }
        _ => false,
    }
}

/// Whether `$schema` is set anywhere in the schema.
fn has_schema_keyword(schema: &Value) -> bool {
    let single = ["items", "additionalProperties", "not"].into_iter().filter_map(|key| some(schema, key));
    let listed = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| list(schema, key));
    let properties = entries(schema, "properties").map(|(_, subschema)| subschema);
    is_set(schema, "$schema") || single.chain(listed).chain(properties).any(has_schema_keyword)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has a schema for field `x` and the expected errors: a path suffix and a message fragment.
    #[test]
    fn reports_non_structural_schemas_with_paths() {
        let check = |field_schema: Value, expected: &[(&str, &str)]| {
            let schema = json!({"type": "object", "properties": {"x": field_schema}});
            let mut errors = Vec::new();
            super::check(&mut errors, &schema, &Path::new("s"));
            let found: Vec<_> =
                errors.iter().map(|e| (e.field.trim_start_matches("s.properties[x]").to_string(), e.body())).collect();
            assert_eq!(found.len(), expected.len(), "{field_schema}: {found:?}");
            for ((field, body), (suffix, fragment)) in found.iter().zip(expected) {
                assert!(field == suffix && body.contains(fragment), "{field_schema}: {field} {body}");
            }
        };

        check(json!({"type": "string"}), &[]);
        check(json!({}), &[(".type", "each property needs a type")]);
        check(json!({"x-kubernetes-preserve-unknown-fields": true}), &[]);
        check(json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}), &[]);
        check(json!({"type": "array"}), &[(".items", "must be specified")]);
        check(json!({"type": "array", "items": {}}), &[(".items.type", "the items of a list need a type")]);
        check(json!({"type": "string", "pattern": "("}), &[(".pattern", "the regular expression is invalid")]);
        check(
            json!({"type": "array", "uniqueItems": true, "items": {"type": "string"}}),
            &[(".uniqueItems", "is not supported")],
        );

        let keyed = |keys: Value| {
            json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys,
            "items": {"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}}})
        };
        check(keyed(json!(["k"])), &[]);
        check(keyed(json!([])), &[(".x-kubernetes-list-map-keys", "needs its keys")]);
        check(keyed(json!(["z"])), &[(".x-kubernetes-list-map-keys", "names of item properties")]);

        let list_schema =
            |kind: &str, items: Value| json!({"type": "array", "x-kubernetes-list-type": kind, "items": items});
        check(list_schema("set", json!({"type": "string"})), &[]);
        check(
            list_schema("set", json!({"type": "string", "nullable": true})),
            &[(".items.nullable", "cannot be nullable")],
        );
        check(list_schema("set", json!({"type": "object", "x-kubernetes-map-type": "atomic"})), &[]);
        check(list_schema("set", json!({"type": "object"})), &[(".items.x-kubernetes-map-type", "must be atomic")]);
        check(list_schema("set", json!({"type": "array", "items": {"type": "string"}})), &[]);

        let inner = list_schema("set", json!({"type": "string"}));
        check(list_schema("set", inner), &[(".items.x-kubernetes-list-type", "must be atomic")]);

        let by_key = |key: Value| {
            let mut by_key = list_schema("map", json!({"type": "object", "properties": {"k": key}}));
            by_key["x-kubernetes-list-map-keys"] = json!(["k"]);
            by_key
        };

        check(by_key(json!({"type": "string", "default": ""})), &[]);
        check(
            by_key(json!({"type": "string"})),
            &[(".items.properties[k].default", "has to be required or have a default")],
        );
        check(
            by_key(json!({"type": "string", "default": "", "nullable": true})),
            &[(".items.properties[k].nullable", "cannot be nullable")],
        );

        let object = |overrides: Value| {
            let mut object = json!({"type": "object", "properties": {"a": {"type": "string"}}});
            object.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
            object
        };

        check(
            object(json!({"additionalProperties": {"type": "string"}})),
            &[(".additionalProperties", "or additionalProperties, not both")],
        );
        check(object(json!({"anyOf": [{"required": ["a"]}]})), &[]);
        check(
            object(json!({"anyOf": [{"properties": {"a": {"type": "string"}}}]})),
            &[(".anyOf[0].properties[a].type", "is not allowed inside allOf, anyOf, oneOf or not")],
        );
        check(object(json!({"allOf": [{"properties": {"b": {"maxLength": 1}}}]})), &[]);
        check(object(json!({"default": {"b": 5}})), &[(".default", "has fields that the schema does not declare")]);
        check(object(json!({"default": {"a": 5}})), &[(".default.a", "must be of type string")]);

        let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true,
            "properties": {"metadata": {"type": "object", "properties": {"labels": {"type": "object"}}}}});
        check(embedded, &[]);
    }
}

//! Converts a CRD's schema to the form that the OpenAPI documents publish.
//!
//! Go clients reject the whole v2 document for one schema that they cannot parse, and reject objects with fields that a
//! schema does not name. A v2 schema therefore leaves out whatever could have either effect.
//!
//! Source: kube-apiserver's documents, which the differential test compares with these.

use skiff_json::{Map, Value, json};

const OPEN: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// A version of OpenAPI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    V2,
    V3,
}

/// The published schema of a kind. `metadata` is the reference to ObjectMeta.
pub fn schema(mut schema: Value, metadata: &Value, dialect: Dialect) -> Value {
    if dialect == Dialect::V2 && schema[OPEN] == true {
        return json!({"type": "object"});
    }
    if !schema.is_object() {
        schema = json!({"type": "object"});
    }

    convert(&mut schema, metadata, dialect);
    add_object_fields(&mut schema, metadata);
    schema
}

fn convert(schema: &mut Value, metadata: &Value, dialect: Dialect) {
    let Some(keywords) = schema.as_object_mut() else { return };
    keywords.retain(|keyword, value| is_published(keyword, value));
    match dialect {
        Dialect::V2 => limit_to_v2(keywords),
        Dialect::V3 => list_int_or_string_types(keywords),
    }

    for keyword in ["items", "additionalProperties"] {
        if let Some(inner) = keywords.get_mut(keyword) {
            convert(inner, metadata, dialect);
        }
    }
    let properties = keywords.get_mut("properties").and_then(Value::as_object_mut);
    for inner in properties.into_iter().flat_map(|properties| properties.values_mut()) {
        convert(inner, metadata, dialect);
    }

    if schema[EMBEDDED] == true && schema["type"] == "object" {
        add_object_fields(schema, metadata);

        let mut required = schema["required"].as_array().cloned().unwrap_or_default();
        for field in [json!("kind"), json!("apiVersion")] {
            if !required.contains(&field) {
                required.push(field);
            }
        }
        schema["required"] = Value::Array(required);
    }
}

/// Most empty keywords mean the same as absent ones, but kubectl rejects every field if `properties` is empty.
fn is_published(keyword: &str, value: &Value) -> bool {
    match keyword {
        "example" | "externalDocs" => false,
        "default" | "items" | "additionalProperties" | "not" => !value.is_null(),
        _ => {
            let is_empty = value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
            !(is_empty || value.is_null() || *value == false || *value == "")
        }
    }
}

fn limit_to_v2(keywords: &mut Map) {
    for keyword in ["allOf", "anyOf", "oneOf", "not"] {
        keywords.shift_remove(keyword);
    }

    // Only a schema without a type allows null or unknown fields, and it cannot describe its members.
    let is_nullable = keywords.shift_remove("nullable").is_some_and(|nullable| nullable == true);
    let is_open = keywords.contains_key(OPEN);
    if is_nullable || is_open {
        keywords.shift_remove("items");
        keywords.shift_remove("properties");
    }
    let is_collection = keywords.get("type").is_some_and(|name| name == "array" || name == "object");
    if is_nullable || is_open && is_collection {
        keywords.shift_remove("type");
    }

    // kubectl takes null for a missing value.
    let allows_null = |schema: Option<&Value>| schema.is_some_and(|schema| schema["nullable"] == true);
    let mut required = keywords.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    required.retain(|field| {
        let property =
            keywords.get("properties").zip(field.as_str()).and_then(|(properties, field)| properties.get(field));
        !allows_null(property) && !allows_null(keywords.get("additionalProperties"))
    });
    if required.is_empty() {
        keywords.shift_remove("required");
    } else {
        keywords.insert("required".into(), Value::Array(required));
    }
}

/// States the two types in standard keywords, for clients that do not know the extension.
fn list_int_or_string_types(keywords: &mut Map) {
    if !keywords.contains_key(INT_OR_STRING) {
        return;
    }

    let types = json!([{"type": "integer"}, {"type": "string"}]);
    let mut all_of = keywords.get("allOf").and_then(Value::as_array).cloned().unwrap_or_default();
    match keywords.get("anyOf") {
        _ if all_of.first().is_some_and(|first| first["anyOf"] == types) => {}
        Some(any_of) if *any_of == types => {}
        Some(_) => {
            all_of.insert(0, json!({"anyOf": types}));
            keywords.insert("allOf".into(), Value::Array(all_of));
        }
        None => {
            keywords.insert("anyOf".into(), types);
        }
    }
}

fn add_object_fields(schema: &mut Value, metadata: &Value) {
    let properties = &mut schema["properties"];
    if !properties.is_object() {
        *properties = json!({});
    }

    // Upstream's conformance test of `kubectl explain` matches the start of these descriptions.
    let version = "APIVersion defines the group and version of this object.";
    properties["apiVersion"] = json!({"type": "string", "description": version});
    properties["kind"] = json!({"type": "string", "description": "Kind of the object."});
    let described = "Standard object's metadata: name, namespace, labels and annotations.";
    properties["metadata"] = json!({"allOf": [metadata], "description": described});
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(field: &Value, dialect: Dialect) -> Value {
        let root = json!({"type": "object", "properties": {"spec": field}});
        schema(root, &json!({"$ref": "meta"}), dialect)["properties"]["spec"].clone()
    }

    #[test]
    fn v2_has_nothing_that_go_clients_reject() {
        let text = json!({"type": "string"});
        let maybe = json!({"type": "string", "nullable": true});
        for (field, expected) in [
            (json!({"type": "array", OPEN: true, "items": text}), json!({OPEN: true})),
            (json!({"type": "object", OPEN: true, "properties": {"a": text}}), json!({OPEN: true})),
            (json!({"type": "object", OPEN: true, EMBEDDED: true}), json!({OPEN: true, EMBEDDED: true})),
            (json!({"type": "object", OPEN: false, "properties": {}}), json!({"type": "object"})),
            (json!({"type": "string", OPEN: true}), json!({"type": "string", OPEN: true})),
            (json!({"type": "array", "nullable": true, "items": text}), json!({})),
            (
                json!({"type": "array", "items": {"type": "array", OPEN: true, "items": text}}),
                json!({"type": "array", "items": {OPEN: true}}),
            ),
            (
                json!({"type": "object", "required": ["a", "b"], "properties": {"a": maybe, "b": text}}),
                json!({"type": "object", "required": ["b"], "properties": {"a": {}, "b": text}}),
            ),
            (
                json!({"type": "object", "required": ["a"], "additionalProperties": maybe}),
                json!({"type": "object", "additionalProperties": {}}),
            ),
            (
                json!({"type": "object", "oneOf": [{"required": ["not"]}], "properties": {"not": text, "example": text}}),
                json!({"type": "object", "properties": {"not": text, "example": text}}),
            ),
            (
                json!({INT_OR_STRING: true, "anyOf": [{"type": "integer"}, text], "example": 1}),
                json!({INT_OR_STRING: true}),
            ),
        ] {
            assert_eq!(published(&field, Dialect::V2), expected, "{field}");
        }

        let open = json!({"type": "object", OPEN: true, "properties": {"spec": text}});
        assert_eq!(schema(open, &Value::Null, Dialect::V2), json!({"type": "object"}));
    }

    #[test]
    fn an_embedded_resource_has_the_fields_of_an_object() {
        let field = json!({"type": "object", EMBEDDED: true, "required": ["kind"], "properties": {"a": {}}});
        for dialect in [Dialect::V2, Dialect::V3] {
            let found = published(&field, dialect);
            assert_eq!(found["required"], json!(["kind", "apiVersion"]));
            assert_eq!(found["properties"]["metadata"]["allOf"][0]["$ref"], "meta");
        }
    }

    #[test]
    fn v3_lists_the_types_of_an_int_or_string() {
        let types = json!([{"type": "integer"}, {"type": "string"}]);
        let other = json!([{"minimum": 1}]);
        for (field, expected) in [
            (json!({INT_OR_STRING: true}), json!({INT_OR_STRING: true, "anyOf": types})),
            (
                json!({INT_OR_STRING: true, "anyOf": other}),
                json!({INT_OR_STRING: true, "anyOf": other, "allOf": [{"anyOf": types}]}),
            ),
        ] {
            assert_eq!(published(&field, Dialect::V3), expected);
            assert_eq!(published(&expected, Dialect::V3), expected);
        }
    }
}

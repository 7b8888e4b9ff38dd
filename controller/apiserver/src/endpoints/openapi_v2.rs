//! Converts the OpenAPI v3 documents to v2, which kubectl before 1.28 uses for apply and explain.
//!
//! v2 is a single document. It places references and request bodies differently, has no schema alternatives, and puts
//! the type directly on each parameter.

use skiff_json::{Map, Value, json};

/// Merges all schemas and paths into one document.
pub fn from_v3(documents: impl Iterator<Item = Value>) -> Value {
    let (mut definitions, mut paths) = (Map::new(), Map::new());
    for mut document in documents {
        if let Some(Value::Object(all)) = document.get_mut("paths").map(Value::take) {
            paths.extend(all.into_iter().map(|(path, item)| (path, path_item(item))));
        }
        if let Some(Value::Object(schemas)) = document.pointer_mut("/components/schemas").map(Value::take) {
            for (name, mut schema) in schemas {
                if !definitions.contains_key(&name) {
                    to_v2(&mut schema);
                    definitions.insert(name, schema);
                }
            }
        }
    }
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": super::version()["gitVersion"]},
        "paths": paths,
        "definitions": definitions,
    })
}

/// Adds the documents of aggregated servers. On a name conflict, the local definition wins.
pub fn join<'o>(document: &mut Value, others: impl Iterator<Item = &'o Value>) {
    for other in others {
        for part in ["paths", "definitions"] {
            let (Some(ours), Some(theirs)) = (document[part].as_object_mut(), other[part].as_object()) else {
                continue;
            };
            for (name, value) in theirs {
                ours.entry(name).or_insert_with(|| value.clone());
            }
        }
    }
}

/// Converts a schema recursively. Constraints that v2 cannot express are dropped, which only makes the schema more
/// permissive.
///
/// Source: OpenAPI 2.0 "Schema Object", and what upstream omits from custom resources for kubectl.
fn to_v2(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    // v3 wraps a reference in allOf to give it a default, which v2 cannot express.
    if let Some([only]) = map.get("allOf").and_then(Value::as_array).map(Vec::as_slice)
        && let Some(target) = only.get("$ref").cloned()
    {
        map.shift_remove("default");
        map.insert("$ref".into(), target);
    }
    if let Some(Value::String(target)) = map.get_mut("$ref") {
        *target = target.replace("#/components/schemas/", "#/definitions/");
    }
    // Quantities and int-or-string values can both be written as strings.
    if !map.contains_key("type") && map.get("oneOf").is_some_and(is_choice_of_types) {
        map.insert("type".into(), "string".into());
    }
    for composition in ["allOf", "anyOf", "oneOf", "not"] {
        map.shift_remove(composition);
    }
    let is_nullable = map.shift_remove("nullable").is_some_and(|nullable| nullable == true);
    if is_nullable {
        map.shift_remove("type");
    }
    // kubectl rejects fields that a schema with properties does not name, so an open schema publishes none.
    let is_open = map.get("x-kubernetes-preserve-unknown-fields").is_some_and(|open| open == true);
    if is_open && map.contains_key("x-kubernetes-group-version-kind") {
        map.retain(|key, _| key == "x-kubernetes-group-version-kind");
        map.insert("type".into(), "object".into());
    } else if is_nullable || is_open {
        map.shift_remove("items");
        map.shift_remove("properties");
    }
    for key in ["items", "additionalProperties"] {
        map.get_mut(key).into_iter().for_each(to_v2);
    }
    let properties = map.get_mut("properties").and_then(Value::as_object_mut);
    properties.into_iter().flat_map(|all| all.values_mut()).for_each(to_v2);
}

/// Whether each alternative specifies only a type.
fn is_choice_of_types(alternatives: &Value) -> bool {
    let is_type_only = |one: &Value| one.as_object().is_some_and(|one| one.len() == 1 && one.contains_key("type"));
    alternatives.as_array().is_some_and(|all| all.iter().all(is_type_only))
}

fn path_item(mut item: Value) -> Value {
    if let Some(map) = item.as_object_mut() {
        for (key, value) in map.iter_mut() {
            match key.as_str() {
                "parameters" => parameters(value),
                _ => operation(value),
            }
        }
    }
    item
}

fn operation(operation: &mut Value) {
    if let Some(list) = operation.get_mut("parameters") {
        parameters(list);
    }
    let body = operation.as_object_mut().and_then(|map| map.shift_remove("requestBody"));
    if let Some(content) = body.as_ref().and_then(|b| b.get("content")).and_then(Value::as_object) {
        let mut schema = content.values().next().and_then(|c| c.get("schema")).cloned().unwrap_or_else(|| json!({}));
        to_v2(&mut schema);
        operation["consumes"] = content.keys().map(|k| Value::from(k.as_str())).collect();
        if let Some(list) = operation["parameters"].as_array_mut() {
            list.insert(0, json!({"name": "body", "in": "body", "required": true, "schema": schema}));
        }
    }
    operation["produces"] = json!(["application/json", "application/yaml"]);
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flat_map(|r| r.values_mut()) {
        let content = response.as_object_mut().and_then(|map| map.shift_remove("content"));
        let schema = content.as_ref().and_then(|c| c.as_object()?.values().next()?.get("schema").cloned());
        if let Some(mut schema) = schema {
            to_v2(&mut schema);
            response["schema"] = schema;
        }
    }
}

/// Moves each parameter's type out of its schema.
fn parameters(list: &mut Value) {
    for parameter in list.as_array_mut().into_iter().flatten() {
        let Some(map) = parameter.as_object_mut() else { continue };
        if let Some(Value::Object(schema)) = map.shift_remove("schema") {
            map.extend(schema);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_v3_document_to_v2() {
        let v3 = json!({
            "paths": {"/x": {
                "parameters": [{"name": "name", "in": "path", "schema": {"type": "string"}}],
                "put": {
                    "parameters": [{"name": "dryRun", "in": "query", "schema": {"type": "string"}}],
                    "requestBody": {"content": {"*/*": {"schema": {"$ref": "#/components/schemas/X"}}}},
                    "responses": {"200": {"description": "OK", "content": {"application/json": {"schema": {"$ref": "#/components/schemas/X"}}}}},
                },
            }},
            "components": {"schemas": {"X": {"properties": {
                "one": {"allOf": [{"$ref": "#/components/schemas/Y"}], "default": {}, "description": "d"},
                "amount": {"oneOf": [{"type": "string"}, {"type": "number"}]},
            }}}},
        });
        let v2 = from_v3([v3].into_iter());
        let at = |pointer: &str| v2.pointer(pointer).cloned().unwrap_or_default();
        assert_eq!(at("/definitions/X/properties/one"), json!({"description": "d", "$ref": "#/definitions/Y"}));
        assert_eq!(at("/definitions/X/properties/amount"), json!({"type": "string"}));
        assert_eq!(at("/paths/~1x/put/parameters/0/schema/$ref"), "#/definitions/X");
        assert_eq!(at("/paths/~1x/put/parameters/1"), json!({"name": "dryRun", "in": "query", "type": "string"}));
        assert_eq!(at("/paths/~1x/put/responses/200/schema/$ref"), "#/definitions/X");
        assert_eq!(at("/paths/~1x/parameters/0/type"), "string");
    }

    #[test]
    fn drops_constraints_unsupported_in_v2() {
        let check = |mut schema: Value, expect: Value| {
            to_v2(&mut schema);
            assert_eq!(schema, expect);
        };
        // Objects keep their type, regardless of other constraints.
        check(
            json!({"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}], "properties": {"a": {"type": "string", "not": {"enum": ["x"]}}, "b": {}}}),
            json!({"type": "object", "properties": {"a": {"type": "string"}, "b": {}}}),
        );
        // A property may have the name of a schema keyword.
        check(
            json!({"type": "object", "properties": {"oneOf": {"type": "array", "items": {"anyOf": []}}, "allOf": {"type": "array"}, "nullable": {"type": "boolean"}}}),
            json!({"type": "object", "properties": {"oneOf": {"type": "array", "items": {}}, "allOf": {"type": "array"}, "nullable": {"type": "boolean"}}}),
        );
        check(json!({"type": "object", "nullable": true, "properties": {"a": {}}}), json!({}));
        check(
            json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-group-version-kind": [], "properties": {"kind": {}, "spec": {}}}),
            json!({"type": "object", "x-kubernetes-group-version-kind": []}),
        );
        check(
            json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}),
            json!({"x-kubernetes-int-or-string": true}),
        );
    }
}

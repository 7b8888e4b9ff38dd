//! Converts the OpenAPI v3 documents to v2, which Argo CD, OpenTofu and kubectl's client-side validation read.
//!
//! v2 is a single document. It places references and request bodies differently, has no schema alternatives, and puts
//! the type directly on each parameter. The schemas of custom resources arrive already limited to what v2 can express.

use skiff_json::{Map, Value, json};

/// Merges all schemas and paths into one document.
pub fn from_v3(documents: impl Iterator<Item = Value>) -> Value {
    let mut definitions = Map::new();
    let mut paths = Map::new();
    for mut document in documents {
        if let Some(Value::Object(source_paths)) = document.get_mut("paths").map(Value::take) {
            paths.extend(source_paths.into_iter().map(|(path, item)| (path, path_item(item))));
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
            let (Some(target), Some(source)) = (document[part].as_object_mut(), other[part].as_object()) else {
                continue;
            };
            for (name, value) in source {
                target.entry(name).or_insert_with(|| value.clone());
            }
        }
    }
}

/// Converts a schema recursively.
///
/// Source: OpenAPI 2.0 "Schema Object". As upstream, v2 has no defaults.
fn to_v2(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    map.shift_remove("default");

    // v3 wraps a reference in allOf to give it siblings.
    if let Some(target) = map.shift_remove("allOf").and_then(|schemas| schemas.pointer("/0/$ref").cloned()) {
        map.insert("$ref".into(), target);
    }
    if let Some(Value::String(target)) = map.get_mut("$ref") {
        *target = target.replace("#/components/schemas/", "#/definitions/");
    }

    // Quantities and int-or-string values can both be written as strings.
    if map.shift_remove("oneOf").is_some() {
        map.insert("type".into(), "string".into());
    }

    // kubectl rejects fields that a schema with properties does not name.
    if map.contains_key("x-kubernetes-preserve-unknown-fields") {
        map.shift_remove("properties");
    }

    for key in ["items", "additionalProperties"] {
        if let Some(inner) = map.get_mut(key) {
            to_v2(inner);
        }
    }
    let properties = map.get_mut("properties").and_then(Value::as_object_mut);
    properties.into_iter().flat_map(|properties| properties.values_mut()).for_each(to_v2);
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
    if let Some(content) = body.as_ref().and_then(|body| body.get("content")).and_then(Value::as_object) {
        let mut schema =
            content.values().next().and_then(|media| media.get("schema")).cloned().unwrap_or_else(|| json!({}));
        to_v2(&mut schema);
        operation["consumes"] = content.keys().map(|media_type| Value::from(media_type.as_str())).collect();
        if let Some(list) = operation["parameters"].as_array_mut() {
            list.insert(0, json!({"name": "body", "in": "body", "required": true, "schema": schema}));
        }
    }

    operation["produces"] = json!(["application/json", "application/yaml"]);
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flat_map(|responses| responses.values_mut()) {
        let content = response.as_object_mut().and_then(|map| map.shift_remove("content"));
        let schema = content.as_ref().and_then(|content| content.as_object()?.values().next()?.get("schema").cloned());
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
        let value_at = |pointer: &str| v2.pointer(pointer).cloned().unwrap_or_default();

        assert_eq!(value_at("/definitions/X/properties/one"), json!({"description": "d", "$ref": "#/definitions/Y"}));
        assert_eq!(value_at("/definitions/X/properties/amount"), json!({"type": "string"}));
        assert_eq!(value_at("/paths/~1x/put/parameters/0/schema/$ref"), "#/definitions/X");
        assert_eq!(value_at("/paths/~1x/put/parameters/1"), json!({"name": "dryRun", "in": "query", "type": "string"}));
        assert_eq!(value_at("/paths/~1x/put/responses/200/schema/$ref"), "#/definitions/X");
        assert_eq!(value_at("/paths/~1x/parameters/0/type"), "string");
    }
}

//! JSON Patch, JSON merge patch and strategic merge patch.
//!
//! Each returns the patched document. The caller then decodes, defaults and validates it. Server-side apply is in
//! [`crate::apply`].

mod json;
mod strategic;

use crate::schema::TypeDef;
use crate::status::{Details, Status};
use skiff_json::{Map, Value};

pub(crate) use json::same_value;
pub use json::{json_patch, json_patch_detailed};
use strategic::remove_nulled;

/// RFC 7386. Null removes, objects merge, everything else replaces.
pub fn merge_patch(doc: &Value, patch: &Value) -> Result<Value, Status> {
    match patch {
        Value::Object(_) => {
            let mut out = doc.clone();
            merge(&mut out, patch);
            Ok(out)
        }
        Value::Null => Err(Status::bad_request("Invalid JSON Patch")),
        other => Err(not_a_map(other)),
    }
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(members) = patch else {
        *target = patch.clone();
        return;
    };

    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(map) = target else { return };

    remove_nulled(map, members);
    for (key, value) in members.iter().filter(|(_, value)| !value.is_null()) {
        merge(map.entry(key.clone()).or_insert(Value::Null), value);
    }
}

/// Kubernetes strategic merge patch: lists of objects merge by key, and directives (`$patch`, `$retainKeys`,
/// `$setElementOrder/x`, `$deleteFromPrimitiveList/x`) control deletion and order.
pub fn strategic(schema: &TypeDef, doc: &Value, patch: &Value) -> Result<Value, Status> {
    let empty = Map::new();
    let members = match patch {
        Value::Object(members) => members,
        Value::Null => &empty,
        other => return Err(not_a_map(other)),
    };
    let mut out = doc.as_object().cloned().unwrap_or_default();
    strategic::merge_map(&mut out, members, Some(schema))?;
    Ok(Value::Object(out))
}

/// Parses the body of a merge or strategic merge patch.
pub fn decode(body: &[u8]) -> Result<Value, Status> {
    skiff_json::from_slice(body).map_err(|error| undecodable_body(&error))
}

/// The error for a patch that does not apply, such as a missing path or a failed test.
fn does_not_apply() -> Status {
    let message = "the server rejected our request due to an error in our request";
    Status::failure(422, "Invalid", message).with_details(Details::default())
}

fn undecodable_body(error: &skiff_json::Error) -> Status {
    let text = if error.is_eof() { "unexpected end of JSON input".to_string() } else { format!("{error}") };
    Status::bad_request(format!("error decoding patch: {text}"))
}

fn not_a_map(value: &Value) -> Status {
    let text = format!("a merge patch must be a JSON object, but this is a JSON {}", kind_of(value));
    Status::bad_request(format!("error decoding patch: {text}"))
}

fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn merge_patch_merges_objects_and_removes_nulls() {
        for (doc, patch, expected) in [
            (json!({"a": {"b": 1, "c": 2}}), json!({"a": {"b": null, "d": [1]}}), json!({"a": {"c": 2, "d": [1]}})),
            (json!({"a": [1]}), json!({"a": {"b": null, "c": {"d": null}}}), json!({"a": {"c": {}}})),
        ] {
            assert_eq!(merge_patch(&doc, &patch), Ok(expected));
        }

        assert_eq!(merge_patch(&json!({}), &json!(null)).expect_err("null").message, "Invalid JSON Patch");
        assert_eq!(
            decode(b"{").expect_err("truncated JSON").message,
            "error decoding patch: unexpected end of JSON input"
        );
    }
}

//! JSON Patch (RFC 6902), with the leniency that Kubernetes clients rely on.
//!
//! `replace` of a missing member adds it, text before the first slash of a path is ignored, and `""` is the root.

use super::{does_not_apply, kind_of, undecodable_body};
use crate::status::Status;
use skiff_json::{Map, Value};
use skiff_objects::size::{DEPTH_MAX, Size, TooLarge};

/// Maximum operations per patch.
const OPERATIONS_MAX: usize = 10_000;

/// Maximum total bytes added by copies, as upstream.
const COPIED_BYTES_MAX: usize = 3 * 1024 * 1024;

/// How many list items and object members the insertions and removals of one patch may shift.
const SHIFTS_MAX: usize = 20_000_000;

/// Applies the request body `patch` to `doc`.
pub fn json_patch(doc: &Value, patch: &[u8]) -> Result<Value, Status> {
    json_patch_detailed(doc, patch)?.map_err(|_| does_not_apply())
}

/// Like [`json_patch`], but returns the reason why an operation does not apply, for the author of a webhook.
pub fn json_patch_detailed(doc: &Value, patch: &[u8]) -> Result<Result<Value, String>, Status> {
    let parsed: Value = skiff_json::from_slice(patch).map_err(|error| undecodable_body(&error))?;
    let operations = match parsed {
        Value::Array(operations) => operations,
        Value::Null => Vec::new(),
        other => {
            let text =
                format!("json: cannot unmarshal {} into Go value of type []handlers.jsonPatchOp", kind_of(&other));
            return Err(Status::bad_request(format!("error decoding patch: {text}")));
        }
    };
    if operations.len() > OPERATIONS_MAX {
        let detail = format!("the JSON patch has {} operations, and the limit is {OPERATIONS_MAX}", operations.len());
        return Err(Status::too_large(&detail));
    }

    let mut doc = doc.clone();
    let mut cost = Cost::default();
    for operation in &operations {
        cost.charge(&doc, operation)?;
        if apply_operation(&mut doc, operation).is_none() {
            return Ok(Err(failure_message(&doc, operation)));
        }
    }
    Ok(Ok(doc))
}

/// The error message for an operation that does not apply.
fn failure_message(doc: &Value, operation: &Value) -> String {
    let text = |key: &str| operation.get(key).and_then(Value::as_str).unwrap_or_default();
    let op = text("op");
    let path = text("path");
    let from = text("from");
    let has_parent = parent(doc, path).is_some();

    match op {
        "add" | "remove" if !has_parent => {
            format!("{op} failed, because the object has nothing at {path:?}")
        }
        "replace" if !has_parent => {
            format!("{op} failed, because the object has nothing at {path}")
        }
        "replace" => format!("{op} failed, because the object has no key at {path}"),
        "remove" => {
            let key = path.rsplit('/').next().map(decode_token).unwrap_or_default();
            format!("remove failed at '{path}', because there is no key {key}")
        }
        "add" => format!("add failed at '{path}', because the list has no such index"),
        "move" | "copy" if find(doc, from).is_none() => {
            format!("{op} failed, because the object has nothing at its source {from}")
        }
        "move" | "copy" => format!("error in {op} for path: '{path}': missing value"),
        "test" => format!("testing path {path} failed: test failed"),
        _ => format!("Unexpected kind: {op}"),
    }
}

/// The accumulated cost of a patch. It is charged before each operation, because checking the result is too late:
/// repeated copies double the document, and moves can nest it until dropping it overflows the stack.
#[derive(Default)]
struct Cost {
    copied_bytes: usize,
    shifts: usize,
}

impl Cost {
    fn charge(&mut self, doc: &Value, operation: &Value) -> Result<(), Status> {
        let text = |key: &str| operation.get(key).and_then(Value::as_str).unwrap_or_default();
        let op = text("op");
        let path = text("path");
        let from = text("from");
        let depth = |pointer: &str| pointer.matches('/').count();

        let inserted_size = match op {
            "add" | "replace" => operation.get("value").map(Size::of),
            // A move to a deeper path must be measured, which takes as long as a copy.
            "copy" | "move" if op == "copy" || depth(path) > depth(from) => {
                let size = find(doc, from).map(Size::of);
                self.copied_bytes += size.map_or(0, |size| size.bytes);
                size
            }
            _ => None,
        };
        if inserted_size.is_some_and(|size| depth(path) + size.depth > DEPTH_MAX) {
            return Err(TooLarge::Depth.into());
        }
        if self.copied_bytes > COPIED_BYTES_MAX {
            let detail = format!("the copy operations of a JSON patch must not add more than {COPIED_BYTES_MAX} bytes");
            return Err(Status::too_large(&detail));
        }

        let shifts_at = |pointer: &str, is_removal: bool| match parent(doc, pointer) {
            Some(Value::Array(items)) if !pointer.ends_with("/-") => items.len(),
            Some(Value::Object(members)) if is_removal => members.len(),
            _ => 0,
        };
        self.shifts += match op {
            "add" | "copy" => shifts_at(path, false),
            "remove" => shifts_at(path, true),
            "move" => shifts_at(from, true) + shifts_at(path, false),
            _ => 0,
        };
        if self.shifts > SHIFTS_MAX {
            return Err(Status::too_large(
                "the JSON patch edits large lists or maps too often; replace them entirely instead",
            ));
        }
        Ok(())
    }
}

/// Returns `None` if the operation does not apply.
fn apply_operation(doc: &mut Value, operation: &Value) -> Option<()> {
    let text = |key: &str| operation.get(key).and_then(Value::as_str);
    let value = || operation.get("value").cloned().unwrap_or(Value::Null);
    let path = text("path")?;

    match text("op")? {
        "add" => add(doc, path, value()),
        "remove" => remove(doc, path).map(drop),
        "replace" => replace(doc, path, value()),
        "move" => {
            let source_value = remove(doc, text("from")?)?;
            add(doc, path, source_value)
        }
        "copy" => {
            let source_value = find(doc, text("from")?)?.clone();
            add(doc, path, source_value)
        }
        "test" => {
            let expected = value();
            let is_equal = match find(doc, path) {
                Some(actual) => same_value(actual, &expected),
                // A missing member equals null if its parent exists.
                None => expected.is_null() && parent(doc, path).is_some(),
            };
            is_equal.then_some(())
        }
        _ => None,
    }
}

/// Numbers compare by value: `1` equals `1.0`. Two integers compare exactly, also beyond 2^53.
pub(crate) fn same_value(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => {
            left == right || left.is_f64() != right.is_f64() && left.as_f64() == right.as_f64()
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| same_value(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left.iter().all(|(key, value)| right.get(key).is_some_and(|other| same_value(value, other)))
        }
        _ => left == right,
    }
}

fn decode_token(token: &str) -> String {
    token.replace("~1", "/").replace("~0", "~")
}

/// Splits a path into its parent tokens and last token. Text before the first slash is ignored.
fn split(path: &str) -> Option<(Vec<String>, String)> {
    let (_, tail) = path.split_once('/')?;
    let mut tokens: Vec<String> = tail.split('/').map(decode_token).collect();
    let last = tokens.pop()?;
    Some((tokens, last))
}

fn step<'a>(value: &'a Value, token: &str) -> Option<&'a Value> {
    match value {
        Value::Object(map) => map.get(token),
        Value::Array(items) => items.get(index(token, items.len())?),
        _ => None,
    }
}

/// An index into a list; negative ones count from the end.
fn index(token: &str, len: usize) -> Option<usize> {
    let index: i64 = token.parse().ok()?;
    let position = if index < 0 { index + len as i64 } else { index };
    usize::try_from(position).ok().filter(|i| *i < len)
}

fn parent<'a>(doc: &'a Value, path: &str) -> Option<&'a Value> {
    let (tokens, _) = split(path)?;
    tokens
        .iter()
        .try_fold(doc, |parent, token| step(parent, token))
        .filter(|value| value.is_object() || value.is_array())
}

fn find<'a>(doc: &'a Value, path: &str) -> Option<&'a Value> {
    if path.is_empty() {
        return Some(doc);
    }
    let (_, last) = split(path)?;
    step(parent(doc, path)?, &last)
}

fn parent_mut<'a>(doc: &'a mut Value, tokens: &[String]) -> Option<&'a mut Value> {
    tokens.iter().try_fold(doc, |value, token| match value {
        Value::Object(map) => map.get_mut(token),
        Value::Array(items) => {
            let position = index(token, items.len())?;
            items.get_mut(position)
        }
        _ => None,
    })
}

fn add(doc: &mut Value, path: &str, value: Value) -> Option<()> {
    let (tokens, last) = split(path)?;
    match parent_mut(doc, &tokens)? {
        Value::Object(map) => insert(map, last, value),
        Value::Array(items) if last == "-" => items.push(value),
        Value::Array(items) => {
            let index: i64 = last.parse().ok()?;
            let position = if index < 0 { index + items.len() as i64 + 1 } else { index };
            let position = usize::try_from(position).ok().filter(|position| *position <= items.len())?;
            items.insert(position, value);
        }
        _ => return None,
    }
    Some(())
}

fn insert(map: &mut Map, key: String, value: Value) {
    map.insert(key, value);
}

fn remove(doc: &mut Value, path: &str) -> Option<Value> {
    let (tokens, last) = split(path)?;
    match parent_mut(doc, &tokens)? {
        Value::Object(map) => map.shift_remove(&last),
        Value::Array(items) => {
            let position = index(&last, items.len())?;
            Some(items.remove(position))
        }
        _ => None,
    }
}

fn replace(doc: &mut Value, path: &str, value: Value) -> Option<()> {
    if path.is_empty() {
        *doc = value;
        return Some(());
    }

    let (tokens, last) = split(path)?;
    match parent_mut(doc, &tokens)? {
        Value::Object(map) => insert(map, last, value),
        Value::Array(items) => {
            let position = index(&last, items.len())?;
            items[position] = value;
        }
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn limits_repeated_copies() {
        let doc = json!({"data": {"a": "x".repeat(1000)}});
        let doubling_copies: Vec<Value> =
            (0..40).map(|n| json!({"op": "copy", "from": "/data", "path": format!("/data/c{n}")})).collect();
        let error = json_patch(&doc, Value::Array(doubling_copies).to_string().as_bytes()).unwrap_err();

        assert_eq!((error.code(), error.reason.as_str()), (413, "RequestEntityTooLarge"));
        let single_copy = json!([{"op": "copy", "from": "/data", "path": "/more"}]);
        assert!(json_patch(&doc, single_copy.to_string().as_bytes()).is_ok());
    }

    #[test]
    fn no_operation_nests_past_the_limit() {
        let code = |operations: Vec<Value>| {
            let patched = json_patch(&json!({"a": {}}), json!(operations).to_string().as_bytes());
            patched.map_or_else(|status| status.code(), |_| 200)
        };
        let wrap = |op: &str| {
            [
                json!({"op": "add", "path": "/b", "value": {}}),
                json!({"op": op, "from": "/a", "path": "/b/a"}),
                json!({"op": "move", "from": "/b", "path": "/a"}),
            ]
        };

        let append = |op: &str, n: usize| json!({"op": op, "path": "/a".repeat(n + 2), "value": {}});
        for (rounds, expected) in [(DEPTH_MAX - 2, 200), (DEPTH_MAX - 1, 413)] {
            for op in ["move", "copy"] {
                assert_eq!(code((0..rounds).flat_map(|_| wrap(op)).collect()), expected, "{op} {rounds}");
            }
            for op in ["add", "replace"] {
                assert_eq!(code((0..rounds).map(|n| append(op, n)).collect()), expected, "{op} {rounds}");
            }
        }
    }

    #[test]
    fn insertions_into_a_huge_list_are_bounded() {
        let patch = json!(vec![json!({"op": "add", "path": "/0", "value": 1}); OPERATIONS_MAX]).to_string();
        assert_eq!(json_patch(&json!(vec![0; 200_000]), patch.as_bytes()).unwrap_err().code(), 413);
    }

    #[test]
    fn reports_inapplicable_operations() {
        let doc = json!({"a": {"b": 1}, "l": [1]});
        let check = |op: &str, path: &str, expected: &str| {
            let patch = json!([{"op": op, "path": path, "value": 2}]).to_string();
            assert_eq!(json_patch_detailed(&doc, patch.as_bytes()), Ok(Err(expected.to_string())), "{patch}");
        };

        check("add", "/x/y", "add failed, because the object has nothing at \"/x/y\"");
        check("replace", "/x/y", "replace failed, because the object has nothing at /x/y");
        check("replace", "/l/-", "replace failed, because the object has no key at /l/-");

        let missing_key = "remove failed at '/a/c~1d', because there is no key c/d";
        check("remove", "/a/c~1d", missing_key);
        check("test", "/a/b", "testing path /a/b failed: test failed");
        check("twist", "/a", "Unexpected kind: twist");
    }

    #[test]
    fn applies_operations() {
        let doc = json!({"a": {"b": 1}, "l": [1, 2], "x/y": 3});
        let check = |patch: Value, expected: Option<Value>| {
            let found = json_patch(&doc, patch.to_string().as_bytes());
            match expected {
                Some(expected) => assert_eq!(found, Ok(expected), "{patch}"),
                None => assert_eq!(found.expect_err("an invalid patch").code(), 422, "{patch}"),
            }
        };

        check(json!([]), Some(doc.clone()));
        check(
            json!([{"op": "add", "path": "/l/-", "value": 3}]),
            Some(json!({"a": {"b": 1}, "l": [1, 2, 3], "x/y": 3})),
        );
        check(
            json!([{"op": "add", "path": "/l/0", "value": 3}]),
            Some(json!({"a": {"b": 1}, "l": [3, 1, 2], "x/y": 3})),
        );
        check(json!([{"op": "add", "path": "/l/9", "value": 3}]), None);
        check(json!([{"op": "remove", "path": "/l/-"}]), None);
        check(json!([{"op": "remove", "path": "/q"}]), None);
        check(
            json!([{"op": "replace", "path": "/a/c", "value": 2}]),
            Some(json!({"a": {"b": 1, "c": 2}, "l": [1, 2], "x/y": 3})),
        );
        check(
            json!([{"op": "replace", "path": "/x~1y", "value": 4}]),
            Some(json!({"a": {"b": 1}, "l": [1, 2], "x/y": 4})),
        );
        check(
            json!([{"op": "move", "from": "/a/b", "path": "/m"}]),
            Some(json!({"a": {}, "l": [1, 2], "x/y": 3, "m": 1})),
        );
        check(json!([{"op": "test", "path": "/a/b", "value": 1.0}]), Some(doc.clone()));
        check(json!([{"op": "test", "path": "/a/q", "value": 1}]), None);
        check(json!([{"op": "frob", "path": "/a"}]), None);
        check(json!([{"op": "add", "path": "/q/r", "value": 1}]), None);
        check(json!([{"op": "replace", "path": "", "value": {}}]), Some(json!({})));

        assert_eq!(
            json_patch(&doc, b"[{").expect_err("truncated JSON").message,
            "error decoding patch: unexpected end of JSON input"
        );
    }
}

//! Limits on the depth and size of an object, which hold for whatever builds one: a request body, a patch, defaulting
//! or admission.
//!
//! The limit on a request body is not enough. Patches add up, a default is repeated for each item of a list, and a
//! value that is nested deeply overflows the stack of the code that later compares, encodes or drops it.

use skiff_json::Value;

/// Levels of objects and lists, including `managedFields`. JSON parsers commonly stop at 128, and lists and reviews
/// wrap an object in more levels.
pub const DEPTH_MAX: usize = 100;
/// Approximate length as JSON, including `managedFields`.
pub const BYTES_MAX: usize = 4 << 20;
/// Objects that are items of a list. Each takes 3 bytes in a request and about 1 KiB with its defaults.
pub const LIST_OBJECTS_MAX: usize = 50_000;

/// The measures of a JSON value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// 0 for a scalar.
    pub depth: usize,
    pub bytes: usize,
    pub list_objects: usize,
}

/// The limit that a value exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    #[error("the object is nested more than {DEPTH_MAX} levels deep; flatten it, or store the nested part as a string")]
    Depth,
    #[error("the object has more than {BYTES_MAX} bytes with its defaults and managed fields; split it into several")]
    Bytes,
    #[error("the lists of the object hold more than {LIST_OBJECTS_MAX} objects; split it into several")]
    ListObjects,
}

impl Size {
    /// Measures without recursion, so any value is safe.
    pub fn of(value: &Value) -> Size {
        Size::measure(value, true)
    }

    /// An upper bound for [`Size::of`] that leaves stored objects unparsed.
    pub fn at_most(value: &Value) -> Size {
        Size::measure(value, false)
    }

    fn measure(value: &Value, is_exact: bool) -> Size {
        let mut size = Size::default();
        let mut pending = vec![(value, 0)];
        while let Some((value, depth)) = pending.pop() {
            match value {
                Value::Array(items) => {
                    size.depth = size.depth.max(depth + 1);
                    size.bytes += 2;
                    size.list_objects += items.iter().filter(|item| item.is_object()).count();
                    pending.extend(items.iter().map(|item| (item, depth + 1)));
                }
                // The densest texts are `1,` for bytes and `{},` for objects.
                Value::Object(members) if !is_exact && let Some(text) = members.source() => size.add(Size {
                    depth: depth + members.source_depth_max(),
                    bytes: 2 * text.len(),
                    list_objects: text.len() / 3,
                }),
                Value::Object(members) => {
                    size.depth = size.depth.max(depth + 1);
                    size.bytes += 2 + members.keys().map(|key| key.len() + 3).sum::<usize>();
                    pending.extend(members.values().map(|member| (member, depth + 1)));
                }
                Value::String(text) => size.bytes += text.len() + 3,
                _ => size.bytes += 4,
            }
        }
        size
    }

    /// Counts a value that is added beside the measured ones.
    pub fn add(&mut self, other: Size) {
        self.depth = self.depth.max(other.depth);
        self.bytes += other.bytes;
        self.list_objects += other.list_objects;
    }

    /// The first limit that this exceeds, other than those that it exceeds no further than `allowed` does.
    pub fn excess(self, allowed: Size) -> Option<TooLarge> {
        [
            (self.depth > DEPTH_MAX.max(allowed.depth), TooLarge::Depth),
            (self.list_objects > LIST_OBJECTS_MAX.max(allowed.list_objects), TooLarge::ListObjects),
            (self.bytes > BYTES_MAX.max(allowed.bytes), TooLarge::Bytes),
        ]
        .into_iter()
        .find_map(|(exceeds, limit)| exceeds.then_some(limit))
    }

    pub fn is_too_large(self) -> bool {
        self.excess(Size::default()).is_some()
    }
}

/// Rejects an object past a limit. COMPAT(0.1): that release may have stored one, which can still be changed but cannot
/// grow past that limit.
pub fn check(object: &Value, old: Option<&Value>) -> Result<(), TooLarge> {
    if !Size::at_most(object).is_too_large() {
        return Ok(());
    }
    let mut allowed = old.map(Size::of).unwrap_or_default();
    // Deeper levels were not parsed, so a write would lose them.
    allowed.depth = allowed.depth.min(READ_DEPTH_MAX);
    Size::of(object).excess(allowed).map_or(Ok(()), Err)
}

/// The depth to which [`parse_stored`] reads.
const READ_DEPTH_MAX: usize = 256;

/// Parses stored JSON. COMPAT(0.1): that release may have stored it deeper than `serde_json` reads.
///
/// Objects and lists below 256 levels are returned empty, so that the object can still be listed, repaired by a patch
/// and deleted.
pub fn parse_stored(json: &[u8]) -> skiff_json::Result<Value> {
    let parse = || skiff_json::from_slice(json);
    skiff_json::parse_lazily(json).map_or_else(parse, Ok).or_else(|_| parse_by_level(skiff_json::from_slice(json)?, 1))
}

/// A `RawValue` is skipped without recursion, so each level is split off by itself.
fn parse_by_level(raw: &skiff_json::RawValue, level: usize) -> skiff_json::Result<Value> {
    use skiff_json::RawValue;
    use std::collections::BTreeMap;

    let text = raw.get();
    if let Ok(value) = skiff_json::from_str::<Value>(text)
        && level + Size::of(&value).depth <= READ_DEPTH_MAX + 1
    {
        return Ok(value);
    }

    match (text.as_bytes().first(), level > READ_DEPTH_MAX) {
        (Some(b'{'), true) => Ok(Value::Object(skiff_json::Map::new())),
        (Some(b'['), true) => Ok(Value::Array(Vec::new())),
        (Some(b'{'), false) => {
            let mut members = skiff_json::Map::new();
            for (key, member) in skiff_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                members.insert(key, parse_by_level(member, level + 1)?);
            }
            Ok(Value::Object(members))
        }
        _ => {
            let mut items = Vec::new();
            for item in skiff_json::from_str::<Vec<&RawValue>>(text)? {
                items.push(parse_by_level(item, level + 1)?);
            }
            Ok(Value::Array(items))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn nested(depth: usize) -> String {
        format!("{}1{}", "{\"a\":".repeat(depth), "}".repeat(depth))
    }

    fn parsed(depth: usize) -> Value {
        parse_stored(nested(depth).as_bytes()).unwrap()
    }

    #[test]
    fn each_limit_is_exact() {
        assert_eq!(check(&parsed(DEPTH_MAX), None), Ok(()));
        assert_eq!(check(&parsed(DEPTH_MAX + 1), None), Err(TooLarge::Depth));
        assert_eq!(check(&json!(vec![json!({}); LIST_OBJECTS_MAX]), None), Ok(()));
        assert_eq!(check(&json!(vec![json!({}); LIST_OBJECTS_MAX + 1]), None), Err(TooLarge::ListObjects));
        assert_eq!(check(&json!("x".repeat(BYTES_MAX - 3)), None), Ok(()));
        assert_eq!(check(&json!("x".repeat(BYTES_MAX)), None), Err(TooLarge::Bytes));
    }

    #[test]
    fn the_bound_holds_for_the_densest_stored_objects() {
        for item in ["1", "{}", "[]", r#""""#, r#"{"":1}"#, "[[[1]]]"] {
            let value = parse_stored(format!(r#"{{"":[{}]}}"#, [item; 50].join(",")).as_bytes()).unwrap();
            let bound = Size::at_most(&value);
            let exact = Size::of(&value);
            assert!(bound.depth >= exact.depth && bound.list_objects >= exact.list_objects, "{item}");
            assert!(bound.bytes >= exact.bytes, "{item}");
        }
    }

    #[test]
    fn an_old_object_past_a_limit_may_change_but_not_grow() {
        assert_eq!(check(&parsed(200), Some(&parsed(200))), Ok(()));
        assert_eq!(check(&parsed(201), Some(&parsed(200))), Err(TooLarge::Depth));
    }

    #[test]
    fn deep_stored_json_is_read_and_never_written_back_truncated() {
        assert_eq!(parsed(READ_DEPTH_MAX).to_string(), nested(READ_DEPTH_MAX));
        let truncated = parsed(5000);
        assert_eq!(Size::of(&truncated).depth, READ_DEPTH_MAX + 1);
        assert_eq!(check(&truncated, Some(&truncated)), Err(TooLarge::Depth));
        assert_eq!(check(&json!({"a": 1}), Some(&truncated)), Ok(()));
        assert!(parse_stored(b"{").is_err());
    }
}

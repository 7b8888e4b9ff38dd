//! Accessors for object metadata, timestamps and owner references.
//!
//! They never panic: a missing or mistyped value reads as empty. Name rules are in [`names`].

pub mod names;

use jiff::Timestamp;
use jiff::fmt::temporal::DateTimePrinter;
use skiff_json::{Map, Value};

/// The string at `object.a.b`, empty when absent.
pub fn str_at<'a>(object: &'a Value, path: &[&str]) -> &'a str {
    at(object, path).and_then(Value::as_str).unwrap_or("")
}

/// The value at `object.a.b`.
pub fn at<'a>(object: &'a Value, path: &[&str]) -> Option<&'a Value> {
    path.iter().try_fold(object, |parent, key| parent.get(key))
}

/// Whether two objects are equal except for these members.
pub fn equal_except(left: &Value, right: &Value, except: &[&str]) -> bool {
    let (Value::Object(left), Value::Object(right)) = (left, right) else { return left == right };
    let is_compared = |key: &&String| !except.contains(&key.as_str());
    left.keys().filter(is_compared).count() == right.keys().filter(is_compared).count()
        && left.iter().all(|(key, value)| !is_compared(&key) || right.get(key) == Some(value))
}

/// The integer at `object.a.b`.
pub fn i64_at(object: &Value, path: &[&str]) -> Option<i64> {
    at(object, path).and_then(Value::as_i64)
}

/// The boolean at `object.a.b`, false when absent.
pub fn bool_at(object: &Value, path: &[&str]) -> bool {
    at(object, path).and_then(Value::as_bool).unwrap_or(false)
}

/// The list at `object.a.b`, empty when absent.
pub fn list_at<'a>(object: &'a Value, path: &[&str]) -> &'a [Value] {
    at(object, path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The object at `object.a.b`.
pub fn map_at<'a>(object: &'a Value, path: &[&str]) -> Option<&'a Map> {
    at(object, path).and_then(Value::as_object)
}

pub fn api_version(object: &Value) -> &str {
    str_at(object, &["apiVersion"])
}
pub fn kind(object: &Value) -> &str {
    str_at(object, &["kind"])
}
pub fn name(object: &Value) -> &str {
    str_at(object, &["metadata", "name"])
}
pub fn generate_name(object: &Value) -> &str {
    str_at(object, &["metadata", "generateName"])
}
pub fn namespace(object: &Value) -> &str {
    str_at(object, &["metadata", "namespace"])
}
pub fn uid(object: &Value) -> &str {
    str_at(object, &["metadata", "uid"])
}
pub fn resource_version(object: &Value) -> &str {
    str_at(object, &["metadata", "resourceVersion"])
}
pub fn generation(object: &Value) -> i64 {
    i64_at(object, &["metadata", "generation"]).unwrap_or(0)
}
pub fn labels(object: &Value) -> Option<&Map> {
    map_at(object, &["metadata", "labels"])
}
pub fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    labels(object)?.get(key)?.as_str()
}
pub fn annotations(object: &Value) -> Option<&Map> {
    map_at(object, &["metadata", "annotations"])
}
pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    annotations(object)?.get(key)?.as_str()
}
pub fn finalizers(object: &Value) -> Vec<&str> {
    list_at(object, &["metadata", "finalizers"]).iter().filter_map(Value::as_str).collect()
}
pub fn owner_references(object: &Value) -> &[Value] {
    list_at(object, &["metadata", "ownerReferences"])
}
/// The one owner reference with `controller: true`.
pub fn controller_of(object: &Value) -> Option<&Value> {
    owner_references(object).iter().find(|owner| bool_at(owner, &["controller"]))
}
pub fn creation_timestamp(object: &Value) -> Option<Timestamp> {
    time_at(object, &["metadata", "creationTimestamp"])
}
pub fn deletion_timestamp(object: &Value) -> Option<Timestamp> {
    time_at(object, &["metadata", "deletionTimestamp"])
}
pub fn is_being_deleted(object: &Value) -> bool {
    at(object, &["metadata", "deletionTimestamp"]).is_some_and(|value| !value.is_null())
}

/// The RFC 3339 time at `object.a.b`.
pub fn time_at(object: &Value, path: &[&str]) -> Option<Timestamp> {
    str_at(object, path).parse().ok()
}

/// Sets `metadata.key`, creating `metadata` if needed.
pub fn set(object: &mut Value, key: &str, value: impl Into<Value>) {
    if let Some(meta) = metadata_mut(object) {
        meta.insert(key.to_string(), value.into());
    }
}

/// Removes `metadata.key`.
pub fn unset(object: &mut Value, key: &str) {
    if let Some(meta) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        meta.shift_remove(key);
    }
}

/// `metadata` as a map; None when `object` is not an object.
pub fn metadata_mut(object: &mut Value) -> Option<&mut Map> {
    let meta = object.as_object_mut()?.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    if !meta.is_object() {
        *meta = Value::Object(Map::new());
    }
    meta.as_object_mut()
}

/// Sets the label `key`.
pub fn set_label(object: &mut Value, key: &str, value: &str) {
    set_in(object, "labels", key, value);
}

/// Sets the annotation `key`.
pub fn set_annotation(object: &mut Value, key: &str, value: &str) {
    set_in(object, "annotations", key, value);
}

/// Removes an annotation, and the map if that leaves it empty.
pub fn remove_annotation(object: &mut Value, key: &str) {
    if annotation(object, key).is_none() {
        return;
    }

    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else { return };
    annotations.shift_remove(key);
    if annotations.is_empty() {
        unset(object, "annotations");
    }
}

fn set_in(object: &mut Value, field: &str, key: &str, value: &str) {
    let Some(meta) = metadata_mut(object) else { return };
    let map = meta.entry(field).or_insert_with(|| Value::Object(Map::new()));
    if !map.is_object() {
        *map = Value::Object(Map::new());
    }
    if let Some(map) = map.as_object_mut() {
        map.insert(key.to_string(), value.into());
    }
}

/// `2026-01-02T03:04:05Z`, the form of `metav1.Time`.
pub fn format_time(time: Timestamp) -> String {
    const WHOLE_SECONDS: DateTimePrinter = DateTimePrinter::new().precision(Some(0));
    WHOLE_SECONDS.timestamp_to_string(&time)
}

/// Parses an RFC 3339 time up to the year 9999. The last hours of that year are not representable and are clamped, so
/// that such objects stay readable.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    // Extended and negative years are not valid in the API.
    if text.starts_with(['+', '-']) {
        return None;
    }
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    // Validate the same time two years earlier.
    let earlier = format!("9997{}", text.strip_prefix("9999")?);
    earlier.parse::<Timestamp>().ok().map(|_| Timestamp::MAX)
}

/// Adds a signed number of seconds, saturating at the representable range.
pub fn seconds_after(time: Timestamp, seconds: i64) -> Timestamp {
    let limit = if seconds < 0 { Timestamp::MIN } else { Timestamp::MAX };
    time.checked_add(jiff::SignedDuration::from_secs(seconds)).unwrap_or(limit)
}

/// `2026-01-02T03:04:05.000006Z`, the form of `metav1.MicroTime`.
pub fn format_micro_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

/// The value of `name` in an annotation that is a comma-separated list of `NAME=VALUE`.
pub fn value_of<'a>(pairs: &'a str, name: &str) -> Option<&'a str> {
    pairs.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn formats_times_in_seconds_and_microseconds() {
        let at: Timestamp = "2026-01-02T03:04:05.000006789Z".parse().expect("a time");
        assert_eq!(format_time(at), "2026-01-02T03:04:05Z");
        assert_eq!(format_micro_time(at), "2026-01-02T03:04:05.000006Z");
    }

    #[test]
    fn times_end_with_the_year_9999() {
        for (text, expected) in [
            ("2026-01-02T03:04:05.6+02:00", Some("2026-01-02T01:04:05Z")),
            ("-000001-01-01T00:00:00Z", None),
            ("+002026-01-02T03:04:05Z", None),
            ("9999-12-30T21:00:00Z", Some("9999-12-30T21:00:00Z")),
            ("9999-12-31T23:59:59Z", Some("9999-12-30T22:00:00Z")),
            ("9999-12-31T23:59:59.999999-05:00", Some("9999-12-30T22:00:00Z")),
            ("9999-12-31T23:59:60", None),
            ("9999-12-32T23:59:59Z", None),
            ("9999-12-31T23:59:59ZZ", None),
            ("9999-02-29T00:00:00Z", None),
            ("10000-01-01T00:00:00Z", None),
            ("", None),
        ] {
            assert_eq!(parse_time(text).map(format_time).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn accessors_survive_unusual_objects() {
        for malformed in
            [json!(null), json!([1]), json!({"metadata": 3}), json!({"metadata": {"labels": "x", "name": 7}})]
        {
            assert_eq!(name(&malformed), "");
            assert!(labels(&malformed).is_none());
            assert!(owner_references(&malformed).is_empty());
        }

        let mut malformed = json!({"metadata": []});
        set_label(&mut malformed, "a", "b");
        assert_eq!(malformed, json!({"metadata": {"labels": {"a": "b"}}}));
    }
}

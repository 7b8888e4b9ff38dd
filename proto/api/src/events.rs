//! Conversion between `v1` and `events.k8s.io/v1` Events, which differ only in field names. An event may be stored in
//! either form and read through either group.
//!
//! Source: Kubernetes API reference, "Event" of both groups.

use crate::common::cells::{number, since, text};
use crate::common::field_paths;
use crate::table::{Column, columns_from_specs};
use jiff::Timestamp;
use skiff_json::{Map, Value};
use skiff_types::meta;

/// Field names in `v1` and in `events.k8s.io/v1`. Unlisted fields have the same name in both.
const NAMES: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

/// The `v1` form of an event of `events.k8s.io/v1`.
pub(crate) fn to_core(object: &mut Value) {
    rename(object, |key| NAMES.iter().find(|(_, new)| *new == key).map(|(core, _)| *core));
}

/// The `events.k8s.io/v1` form of an event of `v1`.
pub(crate) fn to_new(object: &mut Value) {
    rename(object, |key| NAMES.iter().find(|(core, _)| *core == key).map(|(_, new)| *new));
}

fn rename(object: &mut Value, new_name: impl Fn(&str) -> Option<&'static str>) {
    if let Some(map) = object.as_object_mut() {
        let old: Map = std::mem::take(map);
        map.extend(old.into_iter().map(|(key, value)| (new_name(&key).map_or(key, str::to_string), value)));
    }
}

/// The selectable fields of `v1` events.
pub(crate) const CORE_FIELDS: [&str; 11] = [
    "reason",
    "reportingComponent",
    "source",
    "type",
    "involvedObject.kind",
    "involvedObject.namespace",
    "involvedObject.name",
    "involvedObject.uid",
    "involvedObject.apiVersion",
    "involvedObject.resourceVersion",
    "involvedObject.fieldPath",
];

/// The selectable fields of `events.k8s.io/v1` events.
pub(crate) const NEW_FIELDS: [&str; 10] = [
    "reason",
    "reportingController",
    "type",
    "regarding.kind",
    "regarding.namespace",
    "regarding.name",
    "regarding.uid",
    "regarding.apiVersion",
    "regarding.resourceVersion",
    "regarding.fieldPath",
];

/// A stored event can be selected by the field names of either form.
pub(crate) fn stored_fields() -> Vec<&'static str> {
    let mut all_fields = [&CORE_FIELDS[..], &NEW_FIELDS].concat();
    all_fields.sort_unstable();
    all_fields.dedup();
    all_fields
}

/// The value of a selectable field, by its name in either form.
pub(crate) fn field(object: &Value, field: &str) -> String {
    let member = ["involvedObject.", "regarding."].iter().find_map(|prefix| field.strip_prefix(prefix));
    if let Some(member) = member {
        let reference = if object.get("involvedObject").is_some() { "involvedObject" } else { "regarding" };
        return meta::str_at(object, &[reference, member]).to_string();
    }
    match field {
        "source" => {
            let component = either(object, &["source", "component"], &["deprecatedSource", "component"]);
            if component.is_empty() { reporter(object) } else { component }
        }
        "reportingComponent" | "reportingController" => reporter(object),
        _ => field_paths::text(object, field),
    }
}

fn either(object: &Value, path: &[&str], other_path: &[&str]) -> String {
    let text = meta::str_at(object, path);
    if text.is_empty() { meta::str_at(object, other_path).to_string() } else { text.to_string() }
}

fn reporter(event: &Value) -> String {
    either(event, &["reportingController"], &["reportingComponent"])
}

/// The name is uninformative, so it comes last and only in wide output.
pub(crate) fn columns() -> Vec<Column> {
    columns_from_specs(&[
        ("Last Seen", "string", 0, "Time since it last happened"),
        ("Type", "string", 0, "Normal or Warning"),
        ("Reason", "string", 0, "Short reason for the event"),
        ("Object", "string", 0, "The involved object"),
        ("Subobject", "string", 1, "Part of the object"),
        ("Source", "string", 1, "The reporting component"),
        ("Message", "string", 0, "Description of the event"),
        ("First Seen", "string", 1, "Time since it first happened"),
        ("Count", "string", 1, "How often it happened"),
        ("Name", "string", 1, "Name of the event"),
    ])
}

pub(crate) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    // The event may be stored in either form.
    let either = |preferred: &[&str], fallback: &[&str]| {
        let text = meta::str_at(object, preferred);
        if text.is_empty() { meta::str_at(object, fallback) } else { text }.to_string()
    };
    let age_at = |path: &[&str]| since(object, path, now);
    let first_age = |old: &str, new: &str| {
        [old, new].into_iter().find(|key| meta::time_at(object, &[key]).is_some()).map(|key| age_at(&[key]))
    };

    let first_seen = first_age("firstTimestamp", "deprecatedFirstTimestamp").unwrap_or_else(|| age_at(&["eventTime"]));
    let mut last_seen = first_age("lastTimestamp", "deprecatedLastTimestamp").unwrap_or_else(|| first_seen.clone());
    let mut count = number(object, &["count"]).max(number(object, &["deprecatedCount"]));
    if object.get("series").is_some_and(Value::is_object) {
        last_seen = age_at(&["series", "lastObservedTime"]);
        count = number(object, &["series", "count"]);
    } else if count == 0 {
        // An `events.k8s.io` event without a count happened once.
        count = 1;
    }

    let reference = if object.get("regarding").is_some() { "regarding" } else { "involvedObject" };
    let reference_field = |key: &str| meta::str_at(object, &[reference, key]);
    let target = if reference_field("name").is_empty() {
        reference_field("kind").to_lowercase()
    } else {
        format!("{}/{}", reference_field("kind").to_lowercase(), reference_field("name"))
    };

    let component = either(&["source", "component"], &["deprecatedSource", "component"]);
    let component =
        if component.is_empty() { either(&["reportingComponent"], &["reportingController"]) } else { component };
    let host = either(&["source", "host"], &["deprecatedSource", "host"]);
    let host = if host.is_empty() { meta::str_at(object, &["reportingInstance"]).to_string() } else { host };
    let source = if host.is_empty() { component } else { format!("{component}, {host}") };

    vec![
        last_seen.into(),
        text(object, &["type"]),
        text(object, &["reason"]),
        target.into(),
        reference_field("fieldPath").into(),
        source.into(),
        either(&["message"], &["note"]).trim().into(),
        first_seen.into(),
        count.into(),
        meta::name(object).into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn conversion_round_trips() {
        let core = json!({"metadata": {"name": "e"}, "involvedObject": {"name": "x"}, "message": "m", "count": 2, "reason": "r"});
        let new = json!({"metadata": {"name": "e"}, "regarding": {"name": "x"}, "note": "m", "deprecatedCount": 2, "reason": "r"});
        let mut object = core.clone();
        to_new(&mut object);

        assert_eq!(object, new);
        to_core(&mut object);
        assert_eq!(object, core);
    }
}

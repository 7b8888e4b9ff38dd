//! Translates the managed fields of `replicas` between an object and its Scale.
//!
//! Source: KEP-555 "Server-side Apply", managed fields of the scale subresource. An entry that owns the replicas also
//! appears on the Scale, and ownership that an applier takes through the Scale is removed from other managers of the
//! object.

use skiff_api::Kind;
use skiff_json::{Map, Value, json};
use skiff_objects::api_version::split_api_version;
use skiff_types::meta;

const SCALE_API_VERSION: &str = "autoscaling/v1";

fn entries(object: &Value) -> &[Value] {
    meta::list_at(object, &["metadata", "managedFields"])
}

/// Whether an entry owns the field at `path`.
fn owns(entry: &Value, path: &[String]) -> bool {
    path.iter().try_fold(&entry["fieldsV1"], |fields, key| fields.get(format!("f:{key}"))).is_some()
}

/// The fields of an entry that owns `path` alone.
fn field_set_of(path: &[String]) -> Value {
    path.iter().rev().fold(json!({}), |inner, key| json!({format!("f:{key}"): inner}))
}

/// A Scale's own path to its replicas.
fn scale_replicas_path() -> [String; 2] {
    ["spec".into(), "replicas".into()]
}

/// An entry is identified by manager, operation and subresource.
fn is_same(left: &Value, right: &Value) -> bool {
    ["manager", "operation", "subresource"].iter().all(|key| meta::str_at(left, &[key]) == meta::str_at(right, &[key]))
}

/// The entries of a Scale of this object, whose replicas are at `path`.
pub fn of_scale(kind: &Kind, path: &[String], object: &Value) -> Vec<Value> {
    let is_same_group = |entry: &&Value| split_api_version(meta::str_at(entry, &["apiVersion"])).0 == kind.group;
    let to_scale_entry = |entry: &Value| {
        let mut entry = entry.clone();
        entry["apiVersion"] = json!(SCALE_API_VERSION);
        entry["fieldsV1"] = field_set_of(&scale_replicas_path());
        entry
    };
    entries(object).iter().filter(is_same_group).filter(|entry| owns(entry, path)).map(to_scale_entry).collect()
}

/// The entries of the object, whose replicas are at `path`, after those of its Scale have become `scale`.
pub fn of_object(kind: &Kind, path: &[String], object: &Value, scale: &Value) -> Vec<Value> {
    let mut scale_owners: Vec<&Value> =
        entries(scale).iter().filter(|entry| owns(entry, &scale_replicas_path())).collect();
    let mut merged = Vec::new();
    for entry in entries(object) {
        if let Some(index) = scale_owners.iter().position(|owner| owns(entry, path) && is_same(owner, entry)) {
            scale_owners.remove(index);
            merged.push(entry.clone());
        } else {
            merged.extend(without_path(entry, path));
        }
    }

    merged.extend(scale_owners.into_iter().map(|entry| {
        let mut entry = entry.clone();
        entry["apiVersion"] = json!(kind.api_version());
        entry["fieldsV1"] = field_set_of(path);
        // Entries written through a Scale have no timestamp.
        if let Some(map) = entry.as_object_mut() {
            map.shift_remove("time");
        }
        entry
    }));

    // Stored order: Apply entries first, then by time.
    merged.sort_by_key(|entry| {
        (meta::str_at(entry, &["operation"]) != "Apply", meta::str_at(entry, &["time"]).to_string())
    });
    merged
}

/// The entry with `path` removed, or `None` if that leaves it empty.
fn without_path(entry: &Value, path: &[String]) -> Option<Value> {
    let mut entry = entry.clone();
    if owns(&entry, path) {
        let fields = entry.get_mut("fieldsV1")?;
        remove(fields, path);
        if fields.as_object().is_none_or(Map::is_empty) {
            return None;
        }
    }
    Some(entry)
}

/// Removes `path` and any parents that become empty. A remaining key may mean that the parent map itself is owned.
fn remove(fields: &mut Value, path: &[String]) {
    let Some((first, rest)) = path.split_first() else { return };
    let key = format!("f:{first}");
    let Some(map) = fields.as_object_mut() else { return };
    if let Some(inner) = map.get_mut(&key).filter(|_| !rest.is_empty()) {
        remove(inner, rest);
        if !inner.as_object().is_none_or(Map::is_empty) {
            return;
        }
    }
    map.shift_remove(&key);
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::kinds;

    fn entry(manager: &str, operation: &str, version: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": operation, "apiVersion": version, "time": "2026-01-01T00:00:00Z", "fieldsType": "FieldsV1", "fieldsV1": fields})
    }

    #[test]
    fn entries_round_trip_through_scale() {
        let kind = kinds::by_kind("apps", "v1", "Deployment").unwrap();
        let path = scale_replicas_path();
        let spec_fields = json!({"f:spec": {"f:replicas": {}, "f:paused": {}}});
        let owner = entry("a", "Update", "apps/v1", spec_fields);
        let replicas_owner = entry("b", "Apply", "apps/v1", field_set_of(&path));
        let other = entry("c", "Update", "apps/v1", json!({"f:metadata": {}}));
        let object = json!({"metadata": {"managedFields": [owner, replicas_owner, other]}});
        let scale_entries = of_scale(&kind, &path, &object);

        assert_eq!(
            scale_entries,
            [
                entry("a", "Update", SCALE_API_VERSION, field_set_of(&path)),
                entry("b", "Apply", SCALE_API_VERSION, field_set_of(&path))
            ]
        );

        // Nothing has changed.
        let round_tripped = of_object(&kind, &path, &object, &json!({"metadata": {"managedFields": scale_entries}}));
        assert_eq!(round_tripped, [replicas_owner, owner, other.clone()]);

        // A third manager takes the field from both.
        let mut new_owner = entry("d", "Apply", SCALE_API_VERSION, field_set_of(&path));
        new_owner["subresource"] = json!("scale");
        let after_takeover = of_object(&kind, &path, &object, &json!({"metadata": {"managedFields": [new_owner]}}));
        let mut expected = json!({"manager": "d", "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1", "fieldsV1": field_set_of(&path)});

        expected["subresource"] = json!("scale");
        assert_eq!(
            after_takeover,
            [expected, entry("a", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})), other]
        );
    }

    #[test]
    fn supports_custom_replicas_path() {
        let path: Vec<String> = ["spec", "crew", "hands"].map(String::from).to_vec();
        let kind = Kind::new("boats.example.com", "v1", "Boat");
        let fields = json!({"f:spec": {"f:crew": {"f:hands": {}}, "f:sail": {}}});
        let object = json!({"metadata": {"managedFields": [entry("a", "Update", "boats.example.com/v1", fields)]}});
        let scale_entries = of_scale(&kind, &path, &object);

        assert_eq!(scale_entries, [entry("a", "Update", SCALE_API_VERSION, json!({"f:spec": {"f:replicas": {}}}))]);
        let after_removal = of_object(&kind, &path, &object, &json!({}));
        assert_eq!(after_removal, [entry("a", "Update", "boats.example.com/v1", json!({"f:spec": {"f:sail": {}}}))]);
        assert_eq!(field_set_of(&path), json!({"f:spec": {"f:crew": {"f:hands": {}}}}));
    }
}

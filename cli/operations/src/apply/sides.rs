//! Renders an object before and after a change, for a diff.

use super::batch::Change;
use skiff_json::Value;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The object before and after the change, as YAML.
pub fn sides(change: &Change) -> anyhow::Result<[String; 2]> {
    let mut before = change.before.clone().unwrap_or_default();
    let mut after = change.after.clone();
    if change.name.starts_with("secret/") {
        mask(&mut before, &mut after);
    }
    Ok([yaml(sort_keys(&before))?, yaml(sort_keys(&after))?])
}

/// An apply can reorder keys, which is no change.
fn sort_keys(value: &Value) -> Value {
    if let Some(items) = value.as_array() {
        return items.iter().map(sort_keys).collect::<Vec<_>>().into();
    }
    let Some(fields) = value.as_object() else { return value.clone() };

    let mut entries: Vec<_> = fields.iter().collect();
    entries.sort_by_key(|(key, _)| key.as_str());
    let mut object = skiff_json::json!({});
    for (key, field) in entries {
        object[key.as_str()] = sort_keys(field);
    }
    object
}

/// Hides a Secret's values, but not which of them change.
fn mask(before: &mut Value, after: &mut Value) {
    for field in ["data", "stringData"] {
        for (key, value) in after.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            *value = Value::from(if before[field][key.as_str()] == *value { "***" } else { "*** (new)" });
        }
        for (_, value) in before.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            *value = "***".into();
        }
    }
}

/// Omits the fields that the server writes, and kubectl's copy of the object.
fn yaml(mut object: Value) -> anyhow::Result<String> {
    let Some(fields) = object.as_object_mut() else { return Ok(String::new()) };
    fields.retain(|key, _| key != "status");
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        let written = ["managedFields", "creationTimestamp", "generation", "resourceVersion", "uid"];
        metadata.retain(|key, _| !written.contains(&key.as_str()));
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|key, _| key != LAST_APPLIED);
        }
    }
    Ok(serde_yaml::to_string(&object)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_diff_shows_which_values_of_a_secret_change_but_not_the_values() {
        let mut before = json!({"data": {"same": "YQ==", "changed": "Yg==", "removed": "Yw=="}});
        let mut after = json!({"data": {"same": "YQ==", "changed": "ZA=="}, "stringData": {"added": "e"}});
        mask(&mut before, &mut after);
        assert_eq!(before, json!({"data": {"same": "***", "changed": "***", "removed": "***"}}));
        let expect = json!({"data": {"same": "***", "changed": "*** (new)"}, "stringData": {"added": "*** (new)"}});
        assert_eq!(after, expect);
    }
}

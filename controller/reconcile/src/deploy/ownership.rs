//! Edits the field sets of `metadata.managedFields`.

use skiff_json::{Value, json};

/// Adds the fields of `other` to `set`.
pub fn add(set: &mut Value, other: &Value) {
    if !set.is_object() {
        *set = json!({});
    }
    for (key, below) in other.as_object().into_iter().flatten() {
        add(&mut set[key.as_str()], below);
    }
}

/// Removes a field, and the parents that this leaves empty. Returns whether the set had it.
pub fn remove(set: &mut Value, path: &[String]) -> bool {
    let Some((key, rest)) = path.split_first() else { return true };
    let Some(fields) = set.as_object_mut() else { return false };
    let Some(below) = fields.get_mut(key.as_str()) else { return false };

    let is_removed = remove(below, rest);
    if is_removed && (rest.is_empty() || *below == json!({})) {
        fields.shift_remove(key.as_str());
    }
    is_removed
}

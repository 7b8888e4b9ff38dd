//! Setting and removing fields of a JSON object, for update strategies.

use skiff_json::{Map, Value};

pub(crate) fn set_or_remove(object: &mut Value, key: &str, value: Option<Value>) {
    let Some(map) = object.as_object_mut() else { return };
    match value {
        Some(value) => {
            map.insert(key.to_string(), value);
        }
        None => {
            map.shift_remove(key);
        }
    }
}

/// Sets or removes `object.outer.key`.
pub(crate) fn set_member(object: &mut Value, outer: &str, key: &str, value: Option<Value>) {
    let Some(map) = object.as_object_mut() else { return };
    let inner = map.entry(outer).or_insert_with(|| Value::Object(Map::new()));
    set_or_remove(inner, key, value);
}

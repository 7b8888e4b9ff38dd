//! The stored form of a Secret, for the API server and for clients that predict it.

use base64::Engine as _;
use skiff_json::{Map, Value};

/// Merges `stringData` into `data`, overwriting equal keys (Kubernetes API, `Secret.stringData`).
pub fn merge_string_data(map: &mut Map) {
    let Some(Value::Object(text)) = map.remove("stringData") else { return };
    let data = map.entry("data").or_insert_with(|| Value::Object(Map::new()));
    if !data.is_object() {
        *data = Value::Object(Map::new());
    }
    for (key, value) in text {
        let encoded = base64::engine::general_purpose::STANDARD.encode(value.as_str().unwrap_or_default());
        data[key] = encoded.into();
    }
}

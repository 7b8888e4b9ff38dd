//! The Secret API kind: confidential data. Source: Kubernetes documentation, "Secrets".

use crate::defaults::or;
use crate::kinds::prelude::*;
use base64::Engine as _;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Secret", Secret)
}

struct Secret;

impl Rules for Secret {
    /// Merges `stringData` into `data`, overwriting equal keys (Kubernetes API, `Secret.stringData`).
    fn defaults(&self, map: &mut Map) {
        or(map, "type", "Opaque");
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

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if meta::str_at(new, &["type"]).is_empty() {
            strategy::set_or_remove(new, "type", old.get("type").cloned());
        }
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::secret(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::secret_update(errs, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["type"])
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Type", "string", 0, "Type of the secret"),
            ("Data", "string", 0, "Number of entries"),
            AGE,
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(obj, &["type"]), entries(obj, "data").into(), age(obj, now)]
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "secrets");
    }
}

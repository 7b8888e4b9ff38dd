//! The Secret API kind: confidential data. Source: Kubernetes documentation, "Secrets".

use crate::defaults::or;
use crate::kinds::prelude::*;
use skiff_objects::secret::merge_string_data;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Secret", Secret)
}

struct Secret;

impl Rules for Secret {
    fn defaults(&self, map: &mut Map) {
        or(map, "type", "Opaque");
        merge_string_data(map);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if meta::str_at(new, &["type"]).is_empty() {
            strategy::set_or_remove(new, "type", old.get("type").cloned());
        }
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::secret(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::secret_update(errors, new, old);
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

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(object, &["type"]), entries(object, "data").into(), age(object, now)]
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "secrets");
    }
}

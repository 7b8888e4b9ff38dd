//! The ConfigMap API kind: text or binary configuration data. Source: Kubernetes documentation, "ConfigMaps".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ConfigMap", ConfigMap).short("cm")
}

struct ConfigMap;

impl Rules for ConfigMap {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::config_map(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::immutable_data(errors, new, old, &["data", "binaryData"]);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Data", "string", 0, "Number of entries"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![(entries(object, "data") + entries(object, "binaryData")).into(), age(object, now)]
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "configmaps");
    }
}

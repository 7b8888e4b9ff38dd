//! The ConfigMap API kind: text or binary configuration data. Source: Kubernetes documentation, "ConfigMaps".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ConfigMap", ConfigMap).short("cm")
}

struct ConfigMap;

impl Rules for ConfigMap {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::config_map(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::immutable_data(errs, new, old, &["data", "binaryData"]);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Data", "string", 0, "Number of entries"), AGE])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![(entries(obj, "data") + entries(obj, "binaryData")).into(), age(obj, now)]
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "configmaps");
    }
}

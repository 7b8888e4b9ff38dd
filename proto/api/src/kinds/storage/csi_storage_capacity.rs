//! The CSIStorageCapacity API kind: the available capacity that a CSI driver reports.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "CSIStorageCapacity", CSIStorageCapacity)
}

struct CSIStorageCapacity;

impl Rules for CSIStorageCapacity {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::capacity(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::capacity_change(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("StorageClassName", "string", 0, "Storage class that the capacity applies to"),
            ("Capacity", "string", 0, "Available capacity"),
        ])
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![text(object, &["storageClassName"]), crate::table::storage::size(object, &["capacity"])]
    }

    fn requires_resource_version(&self) -> bool {
        true
    }
}

//! CSIStorageCapacity: how much room a volume driver has.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("storage.k8s.io", "v1", "CSIStorageCapacity", CSIStorageCapacity)
}

struct CSIStorageCapacity;

impl Rules for CSIStorageCapacity {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::capacity(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::capacity_change(errs, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("StorageClassName", "string", 0, "The class that the volumes would be of"),
            ("Capacity", "string", 0, "How much room there is"),
        ])
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![text(object, &["storageClassName"]), crate::table::storage::size(object, &["capacity"])]
    }

    fn must_name_version(&self) -> bool {
        true
    }
}

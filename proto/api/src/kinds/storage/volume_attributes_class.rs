//! VolumeAttributesClass: attributes of volumes that can change.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("storage.k8s.io", "v1", "VolumeAttributesClass", VolumeAttributesClass).cluster().short("vac")
}

struct VolumeAttributesClass;

impl Rules for VolumeAttributesClass {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::attributes_class(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::attributes_class_change(errs, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[("DriverName", "string", 0, "Whose volumes can have these attributes"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(object, &["driverName"]), age(object, now)]
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, _object: &Value) {
        warnings::idle::on_own_path(
            out,
            subresource,
            "a VolumeAttributesClass is stored, but no volume is changed by it yet",
        );
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

//! The VolumeAttributesClass API kind: mutable volume attributes.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "VolumeAttributesClass", VolumeAttributesClass).cluster().short("vac")
}

struct VolumeAttributesClass;

impl Rules for VolumeAttributesClass {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::attributes_class(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::attributes_class_change(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("DriverName", "string", 0, "CSI driver that the attributes apply to"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(object, &["driverName"]), age(object, now)]
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, _object: &Value) {
        no_effect::on_main_resource(
            out,
            subresource,
            "a VolumeAttributesClass is stored, but no volume is changed by it yet",
        );
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

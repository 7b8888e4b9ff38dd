//! DeviceClass: devices that can be claimed by a name.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("resource.k8s.io", "v1", "DeviceClass", DeviceClass).cluster()
}

struct DeviceClass;

impl Rules for DeviceClass {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::devices::class(errs, object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if !meta::str_at(object, &["spec", "extendedResourceName"]).is_empty() {
            warnings::idle::on_own_path(
                out,
                subresource,
                "spec.extendedResourceName: devices of a class are given by claims only",
            );
        }
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

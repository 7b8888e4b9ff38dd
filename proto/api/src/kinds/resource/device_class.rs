//! The DeviceClass API kind: a named category of devices that claims can request.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("resource.k8s.io", "v1", "DeviceClass", DeviceClass).cluster()
}

struct DeviceClass;

impl Rules for DeviceClass {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::devices::class(errors, object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if !meta::str_at(object, &["spec", "extendedResourceName"]).is_empty() {
            no_effect::on_main_resource(
                out,
                subresource,
                "spec.extendedResourceName: devices can only be requested through ResourceClaims",
            );
        }
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

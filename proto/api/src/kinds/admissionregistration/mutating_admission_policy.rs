//! The MutatingAdmissionPolicy API kind: mutates objects with CEL expressions during admission.

use super::policies;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("admissionregistration.k8s.io", "v1", "MutatingAdmissionPolicy", MutatingAdmissionPolicy)
        .cluster()
        .categories("api-extensions")
}

struct MutatingAdmissionPolicy;

impl Rules for MutatingAdmissionPolicy {
    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Mutations", "integer", 0, "Number of mutations"),
            ("ParamKind", "string", 0, "Kind of the parameter resource"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![meta::list_at(object, &["spec", "mutations"]).len().into(), policies::param_kind(object), age(object, now)]
    }

    fn defaults(&self, map: &mut Map) {
        policies::defaults(map);
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::admission::mutating(errors, object);
    }
}

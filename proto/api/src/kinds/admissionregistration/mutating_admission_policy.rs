//! MutatingAdmissionPolicy: changes objects by expressions before they are written.

use super::policies;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("admissionregistration.k8s.io", "v1", "MutatingAdmissionPolicy", MutatingAdmissionPolicy)
        .cluster()
        .categories("api-extensions")
}

struct MutatingAdmissionPolicy;

impl Rules for MutatingAdmissionPolicy {
    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Mutations", "integer", 0, "How many mutations it has"),
            ("ParamKind", "string", 0, "The kind of its parameters"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![meta::list_at(object, &["spec", "mutations"]).len().into(), policies::param_kind(object), age(object, now)]
    }

    fn defaults(&self, map: &mut Map<String, Value>) {
        policies::defaults(map);
    }

    fn must_name_version(&self) -> bool {
        true
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::admission::mutating(errs, object);
    }
}

//! ValidatingAdmissionPolicy: judges objects by expressions before they are written.

use super::policies;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("admissionregistration.k8s.io", "v1", "ValidatingAdmissionPolicy", ValidatingAdmissionPolicy)
        .cluster()
        .categories("api-extensions")
        .status()
}

struct ValidatingAdmissionPolicy;

impl Rules for ValidatingAdmissionPolicy {
    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Validations", "integer", 0, "How many validations it has"),
            ("ParamKind", "string", 0, "The kind of its parameters"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            meta::list_at(object, &["spec", "validations"]).len().into(),
            policies::param_kind(object),
            age(object, now),
        ]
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
        validate::admission::validating(errs, object);
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::admission::policy_status(errs, new);
    }
}

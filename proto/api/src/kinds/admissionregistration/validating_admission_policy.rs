//! The ValidatingAdmissionPolicy API kind: validates objects with CEL expressions during admission.

use super::policies;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("admissionregistration.k8s.io", "v1", "ValidatingAdmissionPolicy", ValidatingAdmissionPolicy)
        .cluster()
        .categories("api-extensions")
        .status()
}

struct ValidatingAdmissionPolicy;

impl Rules for ValidatingAdmissionPolicy {
    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Validations", "integer", 0, "Number of validations"),
            ("ParamKind", "string", 0, "Kind of the parameter resource"),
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
        validate::admission::validating(errors, object);
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::admission::policy_status(errors, new);
    }
}

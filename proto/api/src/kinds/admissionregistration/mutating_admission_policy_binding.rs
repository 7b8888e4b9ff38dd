//! The MutatingAdmissionPolicyBinding API kind: binds a policy to resources and parameters.

use super::policies;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin(
        "admissionregistration.k8s.io",
        "v1",
        "MutatingAdmissionPolicyBinding",
        MutatingAdmissionPolicyBinding,
    )
    .cluster()
    .categories("api-extensions")
}

struct MutatingAdmissionPolicyBinding;

impl Rules for MutatingAdmissionPolicyBinding {
    fn columns(&self) -> Vec<Column> {
        policies::binding_columns()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        policies::binding_cells(object, now)
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::admission::binding(errors, object, false);
    }

    fn defaults(&self, map: &mut Map) {
        policies::binding_defaults(map);
    }
}

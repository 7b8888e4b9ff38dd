//! Role: rights in a namespace. Rules: Kubernetes documentation, "Using RBAC Authorization".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("rbac.authorization.k8s.io", "v1", "Role", Role)
}

struct Role;

impl Rules for Role {
    fn is_created_by_update(&self) -> bool {
        true
    }

    fn name_rule(&self) -> NameRule {
        validate::metadata::segment
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::rbac::role(errs, object, true);
    }
}

//! The RoleBinding API kind: grants a role in a namespace. Source: Kubernetes documentation, "Using RBAC
//! Authorization".

use crate::kinds::prelude::*;
use crate::table;

pub(super) fn kind() -> Kind {
    Kind::builtin("rbac.authorization.k8s.io", "v1", "RoleBinding", RoleBinding)
}

struct RoleBinding;

impl Rules for RoleBinding {
    fn defaults(&self, object: &mut Map) {
        defaults::rbac::role_binding(object);
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn name_rule(&self) -> NameRule {
        metadata::segment
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::rbac::binding(errors, object, true);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::rbac::binding_update(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(table::rbac::BINDING)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        table::rbac::binding(object, now)
    }
}

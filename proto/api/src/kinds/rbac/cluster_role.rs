//! The ClusterRole API kind: permissions that can be bound cluster-wide or in a namespace. Source: Kubernetes
//! documentation, "Using RBAC Authorization".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("rbac.authorization.k8s.io", "v1", "ClusterRole", ClusterRole).cluster()
}

struct ClusterRole;

impl Rules for ClusterRole {
    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn name_rule(&self) -> NameRule {
        metadata::segment
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::rbac::role(errors, object, false);
    }
}

//! `rbac.authorization.k8s.io`: roles and role bindings.

mod cluster_role;
mod cluster_role_binding;
mod role;
mod role_binding;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![cluster_role::kind(), role::kind(), cluster_role_binding::kind(), role_binding::kind()]
}

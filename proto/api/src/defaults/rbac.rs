//! RoleBinding and ClusterRoleBinding defaults.

use super::{each, or, text, with};
use skiff_json::Map;

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn role_binding(map: &mut Map) {
    with(map, "roleRef", |role| {
        if text(role, "apiGroup").is_empty() {
            role.insert("apiGroup".into(), RBAC_GROUP.into());
        }
    });
    each(map, "subjects", |subject| {
        if matches!(text(subject, "kind"), "User" | "Group") {
            or(subject, "apiGroup", RBAC_GROUP);
        }
    });
}

//! `kubectl get` table rows for RoleBindings and ClusterRoleBindings.

use super::{AGE, Spec};
use crate::common::cells::age;
use jiff::Timestamp;
use skiff_json::Value;
use skiff_types::meta;

pub(crate) const BINDING: &[Spec] = &[
    ("Role", "string", 0, "Role that is granted"),
    AGE,
    ("Users", "string", 1, "Users in the binding"),
    ("Groups", "string", 1, "Groups in the binding"),
    ("ServiceAccounts", "string", 1, "Service accounts in the binding"),
];

pub(crate) fn binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let role = format!("{}/{}", meta::str_at(object, &["roleRef", "kind"]), meta::str_at(object, &["roleRef", "name"]));
    let subjects = |kind: &str| {
        let subjects =
            meta::list_at(object, &["subjects"]).iter().filter(|subject| meta::str_at(subject, &["kind"]) == kind);
        let names = subjects.map(|subject| match kind {
            "ServiceAccount" => {
                format!("{}/{}", meta::str_at(subject, &["namespace"]), meta::str_at(subject, &["name"]))
            }
            _ => meta::str_at(subject, &["name"]).to_string(),
        });
        Value::from(names.collect::<Vec<_>>().join(", "))
    };
    vec![role.into(), age(object, now), subjects("User"), subjects("Group"), subjects("ServiceAccount")]
}

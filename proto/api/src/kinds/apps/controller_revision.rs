//! The ControllerRevision API kind: an immutable snapshot of a template. Source: Kubernetes API reference,
//! "ControllerRevision".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("apps", "v1", "ControllerRevision", ControllerRevision)
}

struct ControllerRevision;

impl Rules for ControllerRevision {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::revision(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        check::immutable(errors, new, old, "data", &check::Path::new(""));
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Controller", "string", 0, "Controller that owns the revision"),
            ("Revision", "string", 0, "Revision number"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let owner = meta::controller_of(object).map(|owner| {
            owner_text(
                meta::str_at(owner, &["apiVersion"]),
                meta::str_at(owner, &["kind"]),
                meta::str_at(owner, &["name"]),
            )
        });
        vec![owner.unwrap_or_else(|| NONE.into()).into(), number(object, &["revision"]).into(), age(object, now)]
    }
}

fn owner_text(api_version: &str, kind: &str, name: &str) -> String {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    let dot = if group.is_empty() { "" } else { "." };
    format!("{}{dot}{group}/{name}", kind.to_lowercase())
}

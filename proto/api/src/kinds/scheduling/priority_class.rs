//! The PriorityClass API kind: a named pod priority. Source: Kubernetes documentation, "Pod Priority and Preemption".

use crate::common::check::{IMMUTABLE, Path, int, one_of, shown, some};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("scheduling.k8s.io", "v1", "PriorityClass", PriorityClass).cluster().short("pc")
}

/// The highest user-defined priority. Higher values are reserved for the system.
const PRIORITY_MAX: i64 = 1_000_000_000;

struct PriorityClass;

impl Rules for PriorityClass {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn defaults(&self, object: &mut Map) {
        defaults::or(object, "preemptionPolicy", "PreemptLowerPriority");
    }

    fn generation(&self) -> Generation {
        Generation::Of(&[])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        priority_class(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        if int(new, "value") != int(old, "value") {
            errors.push(FieldError::forbidden("value", "may not be changed in an update."));
        }
        if some(new, "preemptionPolicy") != some(old, "preemptionPolicy") {
            errors.push(FieldError::invalid("preemptionPolicy", shown(new, "preemptionPolicy"), IMMUTABLE));
        }
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Value", "integer", 0, "Priority value"),
            ("Global-Default", "boolean", 0, "Whether this is the default for pods without a priority class"),
            AGE,
            ("PreemptionPolicy", "string", 0, "Whether pods of this class may preempt other pods"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            number(object, &["value"]).into(),
            meta::bool_at(object, &["globalDefault"]).into(),
            age(object, now),
            text(object, &["preemptionPolicy"]),
        ]
    }
}

fn priority_class(errors: &mut Vec<FieldError>, object: &Value) {
    let name = meta::name(object);
    let value = int(object, "value").unwrap_or(0);
    let is_system_class =
        matches!((name, value), ("system-cluster-critical", 2_000_000_000) | ("system-node-critical", 2_000_001_000));

    if name.starts_with("system-") {
        if !is_system_class {
            let detail = format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {name} is not a known system priority class"
            );
            errors.push(FieldError::forbidden("metadata.name", detail));
        }
    } else if value > PRIORITY_MAX {
        let detail = format!("maximum allowed value of a user defined priority is {PRIORITY_MAX}");
        errors.push(FieldError::forbidden("value", detail));
    }
    if some(object, "preemptionPolicy").is_some() {
        one_of(errors, object, "preemptionPolicy", &Path::new(""), &["PreemptLowerPriority", "Never"]);
    }
}

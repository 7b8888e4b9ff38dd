//! The RuntimeClass API kind: selects a container runtime handler. Source: Kubernetes documentation, "Runtime Class".

use crate::common::check::{Path, field, indexed, invalid_all, list, some};
use crate::kinds::prelude::*;
use skiff_objects::handlers::HANDLERS;
use skiff_types::meta::names;
use std::collections::HashSet;

pub(super) fn kind() -> Kind {
    Kind::builtin("node.k8s.io", "v1", "RuntimeClass", RuntimeClass).cluster()
}

struct RuntimeClass;

impl Rules for RuntimeClass {
    fn requires_resource_version(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        runtime_class(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        check::immutable(errors, new, old, "handler", &check::Path::new(""));
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Handler", "string", 0, "Name of the runtime handler"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(object, &["handler"]), age(object, now)]
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let handler = check::text(object, "handler");
        if !handler.is_empty() && !HANDLERS.contains(&handler) {
            let reason = format!(
                "nodes support only the handlers {}, so pods of this class will not start",
                HANDLERS.join(", ")
            );
            no_effect::on_main_resource(out, subresource, &reason);
        }
    }
}

fn runtime_class(errors: &mut Vec<FieldError>, object: &Value) {
    let handler = check::text(object, "handler");
    invalid_all(errors, &Path::new("handler"), handler, names::dns1123_label(handler));

    if let Some(scheduling) = some(object, "scheduling") {
        let path = Path::new("scheduling");
        metadata::labels(errors, meta::map_at(scheduling, &["nodeSelector"]), &path.child("nodeSelector"));
        // Upstream repeats the field name in this path.
        validate::pod::tolerations(errors, list(scheduling, "tolerations"), &path.child("tolerations.tolerations"));
        let mut seen = HashSet::new();
        for (toleration, toleration_path) in indexed(scheduling, "tolerations", &path) {
            if !seen.insert(["key", "operator", "value", "effect"].map(|key| check::text(toleration, key))) {
                errors.push(FieldError::duplicate(toleration_path, toleration.clone()));
            }
        }
    }

    validate::pod::resources::overhead(errors, field(field(object, "overhead"), "podFixed"), &Path::new("overhead"));
}

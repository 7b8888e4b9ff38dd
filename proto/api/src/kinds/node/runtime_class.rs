//! RuntimeClass: what runs containers. Rules: Kubernetes documentation, "Runtime Class".

use crate::handlers::HANDLERS;
use crate::kinds::prelude::*;
use crate::meta::names;
use crate::validate::check::{Path, field, indexed, invalid_all, list, some};
use std::collections::HashSet;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("node.k8s.io", "v1", "RuntimeClass", RuntimeClass).cluster()
}

struct RuntimeClass;

impl Rules for RuntimeClass {
    fn must_name_version(&self) -> bool {
        true
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        runtime_class(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::check::immutable(errs, new, old, "handler", &validate::check::Path::new(""));
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[("Handler", "string", 0, "Runtime that handles it"), AGE])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(obj, &["handler"]), age(obj, now)]
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let handler = validate::check::text(object, "handler");
        if !handler.is_empty() && !HANDLERS.contains(&handler) {
            let why = format!("nodes have the handlers {} only, and start no pod of this class", HANDLERS.join(", "));
            warnings::idle::on_own_path(out, subresource, &why);
        }
    }
}

fn runtime_class(errs: &mut Vec<FieldError>, obj: &Value) {
    let handler = validate::check::text(obj, "handler");
    invalid_all(errs, &Path::new("handler"), handler, names::dns1123_label(handler));
    if let Some(scheduling) = some(obj, "scheduling") {
        let path = Path::new("scheduling");
        validate::metadata::labels(errs, meta::map_at(scheduling, &["nodeSelector"]), &path.child("nodeSelector"));
        // Upstream names the field twice.
        validate::pod::tolerations(errs, list(scheduling, "tolerations"), &path.child("tolerations.tolerations"));
        let mut seen = HashSet::new();
        for (toleration, at) in indexed(scheduling, "tolerations", &path) {
            if !seen.insert(["key", "operator", "value", "effect"].map(|key| validate::check::text(toleration, key))) {
                errs.push(FieldError::duplicate(at, toleration.clone()));
            }
        }
    }
    validate::pod::resources::overhead(errs, field(field(obj, "overhead"), "podFixed"), &Path::new("overhead"));
}

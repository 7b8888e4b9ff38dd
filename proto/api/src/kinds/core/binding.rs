//! The Binding API kind: assigns a pod to a node. Not stored. Source: Kubernetes API reference, "Binding".

use crate::common::check::{Path, required};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Binding", Binding).unstored("create")
}

struct Binding;

impl Rules for Binding {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        binding(errors, object);
    }
}

fn binding(errors: &mut Vec<FieldError>, object: &Value) {
    let target = object.get("target").unwrap_or(&Value::Null);
    let path = Path::new("target");
    let kind = check::text(target, "kind");
    if !matches!(kind, "" | "Node") {
        errors.push(FieldError::not_supported(path.child("kind"), kind, &["Node", "<empty>"]));
    }
    required(errors, target, "name", &path);
}

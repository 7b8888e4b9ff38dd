//! The IngressClass API kind: selects an ingress controller. Source: Kubernetes documentation, "Ingress".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("networking.k8s.io", "v1", "IngressClass", IngressClass).cluster()
}

struct IngressClass;

impl Rules for IngressClass {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| with(spec, "parameters", |parameters| or(parameters, "scope", "Cluster")));
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::networking::ingress_class(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::networking::ingress_class_update(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Controller", "string", 0, "Controller that handles this class"),
            ("Parameters", "string", 0, "Resource with the controller's parameters"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let parameters = match meta::at(object, &["spec", "parameters"]) {
            Some(parameters) if parameters.is_object() => {
                let group = meta::str_at(parameters, &["apiGroup"]);
                let dot = if group.is_empty() { "" } else { "." };
                format!("{}{dot}{group}/{}", meta::str_at(parameters, &["kind"]), meta::str_at(parameters, &["name"]))
            }
            _ => NONE.into(),
        };
        vec![text(object, &["spec", "controller"]), parameters.into(), age(object, now)]
    }
}

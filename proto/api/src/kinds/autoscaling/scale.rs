//! The Scale API kind: the `scale` subresource of scalable kinds. Source: Kubernetes API reference, "Scale".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("autoscaling", "v1", "Scale", Scale).subresource_only()
}

struct Scale;

impl Rules for Scale {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::scale(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Desired", "integer", 0, "Desired number of pods"),
            ("Available", "integer", 0, "Current number of pods"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            number(object, &["spec", "replicas"]).into(),
            number(object, &["status", "replicas"]).into(),
            age(object, now),
        ]
    }
}

//! Scale: how many replicas an object has, for every kind that has them; spoken by their `scale`. Rules: Kubernetes API reference, "Scale".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("autoscaling", "v1", "Scale", Scale).spoken()
}

struct Scale;

impl Rules for Scale {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::scale(errs, object);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[("Desired", "integer", 0, "Pods wanted"), ("Available", "integer", 0, "Pods there are"), AGE])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![number(obj, &["spec", "replicas"]).into(), number(obj, &["status", "replicas"]).into(), age(obj, now)]
    }
}

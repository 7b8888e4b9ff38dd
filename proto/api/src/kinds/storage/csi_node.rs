//! The CSINode API kind: the CSI drivers installed on a node.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "CSINode", CSINode).cluster()
}

struct CSINode;

impl Rules for CSINode {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::node(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::node_change(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Drivers", "integer", 0, "Number of drivers on the node"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![meta::list_at(object, &["spec", "drivers"]).len().into(), age(object, now)]
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

//! ResourceSlice: devices of a node.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("resource.k8s.io", "v1", "ResourceSlice", ResourceSlice).cluster()
}

struct ResourceSlice;

impl Rules for ResourceSlice {
    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::device_slices::slice(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::device_slices::slice_change(errs, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.driver", "spec.nodeName"])
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Node", "string", 0, "Where the devices are"),
            ("Driver", "string", 0, "Who offers them"),
            ("Pool", "string", 0, "What they belong to"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            text_or(object, &["spec", "nodeName"], UNSET),
            text(object, &["spec", "driver"]),
            text(object, &["spec", "pool", "name"]),
            age(object, now),
        ]
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let mut taints =
            meta::list_at(object, &["spec", "devices"]).iter().flat_map(|one| meta::list_at(one, &["taints"]));
        if taints.any(|taint| taint["effect"] == "NoExecute") {
            warnings::idle::on_own_path(
                out,
                subresource,
                "a device's taint NoExecute keeps new claims away, but ends no pod yet",
            );
        }
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

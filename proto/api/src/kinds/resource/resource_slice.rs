//! The ResourceSlice API kind: the devices that a driver publishes for a node.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("resource.k8s.io", "v1", "ResourceSlice", ResourceSlice).cluster()
}

struct ResourceSlice;

impl Rules for ResourceSlice {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::device_slices::slice(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::device_slices::slice_change(errors, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.driver", "spec.nodeName"])
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Node", "string", 0, "Node that has the devices"),
            ("Driver", "string", 0, "Driver that provides the devices"),
            ("Pool", "string", 0, "Resource pool that the devices belong to"),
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

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let mut taints =
            meta::list_at(object, &["spec", "devices"]).iter().flat_map(|device| meta::list_at(device, &["taints"]));
        if taints.any(|taint| taint["effect"] == "NoExecute") {
            no_effect::on_main_resource(
                out,
                subresource,
                "a NoExecute device taint blocks new claims but does not evict pods yet",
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

//! The CSIDriver API kind: the capabilities of a CSI driver. Source: Kubernetes API reference, "CSIDriver".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "CSIDriver", CSIDriver).cluster()
}

struct CSIDriver;

impl Rules for CSIDriver {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::driver(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::driver_change(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("AttachRequired", "boolean", 0, "Whether volumes are attached before they are mounted"),
            ("PodInfoOnMount", "boolean", 0, "Whether the driver receives pod information on mount"),
            ("StorageCapacity", "boolean", 0, "Whether the driver reports storage capacity"),
            ("TokenRequests", "string", 0, "Audiences of the tokens that the driver receives"),
            ("RequiresRepublish", "boolean", 0, "Whether mounted volumes are periodically republished"),
            ("Modes", "string", 0, "Supported volume lifecycle modes"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let is_attach_required = meta::at(object, &["spec", "attachRequired"]) != Some(&Value::Bool(false));
        let audiences: Value = match meta::list_at(object, &["spec", "tokenRequests"]) {
            [] => UNSET.into(),
            requests => {
                let audiences = requests.iter().map(|request| meta::str_at(request, &["audience"]));
                audiences.collect::<Vec<_>>().join(",").into()
            }
        };
        let modes: Value = match meta::list_at(object, &["spec", "volumeLifecycleModes"]) {
            [] => NONE.into(),
            modes => modes.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",").into(),
        };

        vec![
            is_attach_required.into(),
            meta::bool_at(object, &["spec", "podInfoOnMount"]).into(),
            meta::bool_at(object, &["spec", "storageCapacity"]).into(),
            audiences,
            meta::bool_at(object, &["spec", "requiresRepublish"]).into(),
            modes,
            age(object, now),
        ]
    }

    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            or(spec, "attachRequired", true);
            or(spec, "podInfoOnMount", false);
            or(spec, "storageCapacity", false);
            or(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
            or(spec, "volumeLifecycleModes", json!(["Persistent"]));
            or(spec, "requiresRepublish", false);
            or(spec, "seLinuxMount", false);
        });
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

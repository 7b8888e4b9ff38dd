//! The StorageClass API kind: parameters for provisioning volumes. Source: Kubernetes documentation, "Storage Classes".

use crate::defaults::or;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "StorageClass", StorageClass).cluster().short("sc")
}

struct StorageClass;

impl Rules for StorageClass {
    fn defaults(&self, map: &mut Map) {
        or(map, "reclaimPolicy", "Delete");
        or(map, "volumeBindingMode", "Immediate");
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::storage::storage_class(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::storage::storage_class_update(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Provisioner", "string", 0, "Provisioner that creates the volumes"),
            ("ReclaimPolicy", "string", 0, "What happens to a volume when its claim is deleted"),
            ("VolumeBindingMode", "string", 0, "When PVCs are bound and provisioned"),
            ("AllowVolumeExpansion", "boolean", 0, "Whether volumes can be expanded"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            text(object, &["provisioner"]),
            text_or(object, &["reclaimPolicy"], "Delete"),
            text_or(object, &["volumeBindingMode"], "Immediate"),
            meta::bool_at(object, &["allowVolumeExpansion"]).into(),
            age(object, now),
        ]
    }

    fn name_cell(&self, object: &Value) -> Option<String> {
        let is_default = meta::annotation(object, "storageclass.kubernetes.io/is-default-class") == Some("true");
        Some(format!("{}{}", meta::name(object), if is_default { " (default)" } else { "" }))
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

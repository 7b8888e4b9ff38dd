//! PersistentVolumeClaim (PVC). Source: Kubernetes documentation, "Persistent Volumes".

use crate::kinds::prelude::*;
use crate::table::storage::{access_modes, phase, size};

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "PersistentVolumeClaim", PersistentVolumeClaim).short("pvc").status()
}

struct PersistentVolumeClaim;

impl Rules for PersistentVolumeClaim {
    fn defaults(&self, object: &mut Map) {
        defaults::storage::claim(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        defaults::storage::drop_unknown_data_source(object);
        defaults::storage::pair_data_sources(object);
        strategy::add_to_list(object, &["metadata", "finalizers"], "kubernetes.io/pvc-protection");
        strategy::set_or_remove(object, "status", Some(json!({"phase": "Pending"})));
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::storage::claim(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::storage::claim_update(errors, new, old);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Status", "string", 0, "Phase of the claim"),
            ("Volume", "string", 0, "Name of the bound volume"),
            ("Capacity", "string", 0, "Size of the volume"),
            ("Access Modes", "string", 0, "Access modes of the volume"),
            ("StorageClass", "string", 0, "Requested storage class"),
            ("VolumeAttributesClass", "string", 0, "VolumeAttributesClass of the claim"),
            AGE,
            ("VolumeMode", "string", 1, "Filesystem or block device"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let is_bound = !meta::str_at(object, &["spec", "volumeName"]).is_empty();
        let when_bound = |value: Value| if is_bound { value } else { "".into() };
        vec![
            phase(object),
            text(object, &["spec", "volumeName"]),
            when_bound(size(object, &["status", "capacity", "storage"])),
            when_bound(access_modes(object, &["status", "accessModes"])),
            text(object, &["spec", "storageClassName"]),
            text_or(object, &["spec", "volumeAttributesClassName"], UNSET),
            age(object, now),
            text_or(object, &["spec", "volumeMode"], UNSET),
        ]
    }

    fn is_in_scope(&self, object: &Value, scope: &str, operator: &str, values: &[Value]) -> bool {
        quota::claim_in_scope(object, scope, operator, values)
    }

    fn usage(&self, object: &Value, used: &mut Usage) {
        quota::count(used, "persistentvolumeclaims");
        quota::claim_usage(object, used);
    }

    fn usage_grows(&self) -> bool {
        true
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if ["dataSource", "dataSourceRef"].iter().all(|key| meta::at(old, &["spec", key]).is_none()) {
            defaults::storage::drop_unknown_data_source(new);
        }
        defaults::storage::pair_data_sources(new);
        skiff_storage::volume_classes::ignore_former_class(new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::storage::claim_status(errors, new);
    }
}

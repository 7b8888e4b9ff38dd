//! PersistentVolume (PV). Source: Kubernetes documentation, "Persistent Volumes".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;
use crate::table::storage::{access_modes, phase, size};

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "PersistentVolume", PersistentVolume).cluster().short("pv").status()
}

struct PersistentVolume;

impl Rules for PersistentVolume {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            defaults::storage::volume_source(spec);
            or(spec, "persistentVolumeReclaimPolicy", "Retain");
            with(spec, "capacity", defaults::pod::round);
            or(spec, "volumeMode", "Filesystem");
        });
        with(map, "status", |status| or(status, "phase", "Pending"));
    }

    fn prepare_create(&self, object: &mut Value) {
        strategy::add_to_list(object, &["metadata", "finalizers"], "kubernetes.io/pv-protection");
        strategy::set_or_remove(object, "status", Some(json!({"phase": "Pending"})));
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::storage::volume(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::storage::volume_update(errors, new, old);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Capacity", "string", 0, "Size of the volume"),
            ("Access Modes", "string", 0, "Access modes of the volume"),
            ("Reclaim Policy", "string", 0, "Action taken when the volume is released from its claim"),
            ("Status", "string", 0, "Phase of the volume"),
            ("Claim", "string", 0, "PVC that the volume is bound to"),
            ("StorageClass", "string", 0, "StorageClass of the volume"),
            ("VolumeAttributesClass", "string", 0, "VolumeAttributesClass of the volume"),
            ("Reason", "string", 0, "Reason for the volume's failure"),
            AGE,
            ("VolumeMode", "string", 1, "Filesystem or block device"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let namespace = meta::str_at(object, &["spec", "claimRef", "namespace"]);
        let name = meta::str_at(object, &["spec", "claimRef", "name"]);
        let claim = if name.is_empty() { String::new() } else { format!("{namespace}/{name}") };

        vec![
            size(object, &["spec", "capacity", "storage"]),
            access_modes(object, &["spec", "accessModes"]),
            text(object, &["spec", "persistentVolumeReclaimPolicy"]),
            phase(object),
            claim.into(),
            text(object, &["spec", "storageClassName"]),
            text_or(object, &["spec", "volumeAttributesClassName"], UNSET),
            text(object, &["status", "reason"]),
            age(object, now),
            text_or(object, &["spec", "volumeMode"], UNSET),
        ]
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let spec = &object["spec"];
        if ["hostPath", "local", "csi", "nfs"].iter().all(|source| spec[source].is_null()) {
            let reason = "nodes cannot mount this volume: the supported types are csi, nfs, hostPath and local";
            no_effect::on_main_resource(out, subresource, reason);
        }
    }
}

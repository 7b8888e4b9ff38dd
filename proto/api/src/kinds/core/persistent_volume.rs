//! PersistentVolume: storage of the cluster. Rules: Kubernetes documentation, "Persistent Volumes".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;
use crate::table::storage::{access_modes, phase, size};

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("", "v1", "PersistentVolume", PersistentVolume).cluster().short("pv").status()
}

struct PersistentVolume;

impl Rules for PersistentVolume {
    fn defaults(&self, map: &mut Map<String, Value>) {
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

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::storage::volume(errs, object);
    }

    fn validate_change_last(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::storage::volume_update(errs, new, old);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Capacity", "string", 0, "Size of the volume"),
            ("Access Modes", "string", 0, "How it can be mounted"),
            ("Reclaim Policy", "string", 0, "What happens to it after its claim"),
            ("Status", "string", 0, "Whether it is bound"),
            ("Claim", "string", 0, "Claim it is bound to"),
            ("StorageClass", "string", 0, "Class it is of"),
            ("VolumeAttributesClass", "string", 0, "Class of its attributes"),
            ("Reason", "string", 0, "Why it failed"),
            AGE,
            ("VolumeMode", "string", 1, "Filesystem or block device"),
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let claim =
            (meta::str_at(obj, &["spec", "claimRef", "namespace"]), meta::str_at(obj, &["spec", "claimRef", "name"]));
        let claim = if claim.1.is_empty() { String::new() } else { format!("{}/{}", claim.0, claim.1) };
        vec![
            size(obj, &["spec", "capacity", "storage"]),
            access_modes(obj, &["spec", "accessModes"]),
            text(obj, &["spec", "persistentVolumeReclaimPolicy"]),
            phase(obj),
            claim.into(),
            text(obj, &["spec", "storageClassName"]),
            text_or(obj, &["spec", "volumeAttributesClassName"], UNSET),
            text(obj, &["status", "reason"]),
            age(obj, now),
            text_or(obj, &["spec", "volumeMode"], UNSET),
        ]
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        let spec = &object["spec"];
        if ["hostPath", "local", "csi", "nfs"].iter().all(|source| spec[source].is_null()) {
            let why = "nodes cannot mount this volume: they have csi, nfs, hostPath and local";
            warnings::idle::on_own_path(out, subresource, why);
        }
    }
}

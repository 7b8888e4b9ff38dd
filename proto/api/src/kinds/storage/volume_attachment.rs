//! The VolumeAttachment API kind: a request to attach a volume to a node.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("storage.k8s.io", "v1", "VolumeAttachment", VolumeAttachment).cluster().status()
}

struct VolumeAttachment;

impl Rules for VolumeAttachment {
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::drivers::attachment(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::same_spec(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Attacher", "string", 0, "Driver that attaches the volume"),
            ("PV", "string", 0, "Name of the PersistentVolume"),
            ("Node", "string", 0, "Node to attach the volume to"),
            ("Attached", "boolean", 0, "Whether the volume is attached"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            text(object, &["spec", "attacher"]),
            text(object, &["spec", "source", "persistentVolumeName"]),
            text(object, &["spec", "nodeName"]),
            meta::bool_at(object, &["status", "attached"]).into(),
            age(object, now),
        ]
    }

    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        self.validate(errors, object);
        validate::drivers::attachment_names(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        metadata::revalidate(errors, new, self.name_rule());
        validate::drivers::attachment_status(errors, new);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
    }
}

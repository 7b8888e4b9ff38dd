//! The ResourceClaim API kind: a request for devices.

use crate::defaults::with;
use crate::kinds::prelude::*;
use crate::validate::devices::{allocated, identity};

pub(super) fn kind() -> Kind {
    Kind::builtin("resource.k8s.io", "v1", "ResourceClaim", ResourceClaim).status()
}

struct ResourceClaim;

impl Rules for ResourceClaim {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", defaults::devices::claim);
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::devices::claim(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::same_spec(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("State", "string", 0, "Whether the claim is allocated and reserved"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![state(object).into(), age(object, now)]
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::devices::claim_status(errors, new, old);
    }

    fn usage(&self, object: &Value, used: &mut Usage) {
        quota::device_usage(object, used);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    /// Also removes the status of deallocated devices: the client that deallocates them may not know that field.
    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);

        let old_devices = allocated(old);
        let new_devices = allocated(new);
        let mut devices = meta::list_at(new, &["status", "devices"]).to_vec();
        devices.retain(|device| !old_devices.contains(&identity(device)) || new_devices.contains(&identity(device)));
        strategy::set_member(
            new,
            "status",
            "devices",
            Some(devices).filter(|devices| !devices.is_empty()).map(Value::from),
        );
    }
}

/// `pending`, `allocated,reserved`, `deleted,allocated`.
fn state(object: &Value) -> String {
    let is_deleted = meta::is_being_deleted(object);
    let is_allocated = meta::at(object, &["status", "allocation"]).is_some();
    let states = [
        (is_deleted, "deleted"),
        (!is_deleted && !is_allocated, "pending"),
        (is_allocated, "allocated"),
        (is_allocated && !meta::list_at(object, &["status", "reservedFor"]).is_empty(), "reserved"),
    ];
    states.iter().filter(|(applies, _)| *applies).map(|(_, state)| *state).collect::<Vec<_>>().join(",")
}

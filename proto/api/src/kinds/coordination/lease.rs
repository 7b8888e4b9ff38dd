//! The Lease API kind: a time-limited lock. Source: Kubernetes API reference, "Lease".

use crate::common::check::{NEGATIVE, Path, int};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("coordination.k8s.io", "v1", "Lease", Lease)
}

struct Lease;

impl Rules for Lease {
    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        lease(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Holder", "string", 0, "Identity of the lease holder"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![text(object, &["spec", "holderIdentity"]), age(object, now)]
    }

    /// Drops the coordinated leader election fields, because that feature is off, as upstream.
    fn defaults(&self, map: &mut Map) {
        defaults::with(map, "spec", |spec| spec.retain(|key, _| key != "strategy" && key != "preferredHolder"));
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}

fn lease(errors: &mut Vec<FieldError>, object: &Value) {
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    if let Some(seconds) = int(spec, "leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.push(FieldError::invalid(path.child("leaseDurationSeconds"), seconds, "must be greater than 0"));
    }
    if let Some(count) = int(spec, "leaseTransitions").filter(|count| *count < 0) {
        errors.push(FieldError::invalid(path.child("leaseTransitions"), count, NEGATIVE));
    }
}

//! The ResourceClaimTemplate API kind: generates a ResourceClaim for each pod.

use crate::defaults::with;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("resource.k8s.io", "v1", "ResourceClaimTemplate", ResourceClaimTemplate)
}

struct ResourceClaimTemplate;

impl Rules for ResourceClaimTemplate {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| with(spec, "spec", defaults::devices::claim));
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::devices::template(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::drivers::same_spec(errors, new, old);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }
}

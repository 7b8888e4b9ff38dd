//! The MutatingWebhookConfiguration API kind: webhooks that mutate objects during admission.

use super::webhooks;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("admissionregistration.k8s.io", "v1", "MutatingWebhookConfiguration", MutatingWebhookConfiguration)
        .cluster()
        .categories("api-extensions")
}

struct MutatingWebhookConfiguration;

impl Rules for MutatingWebhookConfiguration {
    fn defaults(&self, map: &mut Map) {
        webhooks::defaults(map, true);
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn ratcheted(&self) -> Option<&'static str> {
        Some("webhooks")
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["webhooks"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::webhooks::all(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        webhooks::columns()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        webhooks::cells(object, now)
    }
}

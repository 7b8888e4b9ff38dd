//! Defaults and table columns shared by both webhook configuration kinds.
//!
//! Source: Kubernetes API reference, `ValidatingWebhook` and `MutatingWebhook`.

use crate::defaults::{each, empty, or, with};
use crate::kinds::prelude::*;

pub(super) fn defaults(map: &mut Map, is_mutating: bool) {
    each(map, "webhooks", |webhook| {
        or(webhook, "failurePolicy", "Fail");
        or(webhook, "matchPolicy", "Equivalent");
        or(webhook, "namespaceSelector", empty());
        or(webhook, "objectSelector", empty());
        or(webhook, "timeoutSeconds", 10);
        if is_mutating {
            or(webhook, "reinvocationPolicy", "Never");
        }
        with(webhook, "clientConfig", |config| with(config, "service", |service| or(service, "port", 443)));
        each(webhook, "rules", |rule| or(rule, "scope", "*"));
    });
}

pub(super) fn columns() -> Vec<Column> {
    columns_from_specs(&[("Webhooks", "integer", 0, "Number of webhooks"), AGE])
}

pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![meta::list_at(object, &["webhooks"]).len().into(), age(object, now)]
}

//! Event validation.
//!
//! Both APIs are validated in the core `v1` form, whose field names the errors use. `events.k8s.io` has stricter rules.

use crate::common::check::{Errors, IMMUTABLE, Path, int, invalid_all, required, shown, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};

/// Rules common to both APIs. `controller` is the API's field name for the reporting controller.
pub(crate) fn common(errors: &mut Errors, event: &Value, controller: &str) {
    let object_namespace = meta::str_at(event, &["involvedObject", "namespace"]);
    let namespace = meta::namespace(event);
    let has_event_time = some(event, "eventTime").is_some();
    let is_namespace_valid = if object_namespace.is_empty() {
        matches!(namespace, "" | "default" | "kube-system")
    } else {
        has_event_time || object_namespace == namespace
    };
    if !is_namespace_valid {
        errors.push(FieldError::invalid(
            "involvedObject.namespace",
            object_namespace,
            "does not match event.namespace",
        ));
    }
    if !has_event_time {
        return;
    }

    match text(event, "reportingComponent") {
        "" => errors.push(FieldError::required(controller, "")),
        name => invalid_all(errors, &Path::new(controller), name, names::qualified_name(name)),
    }
    for (key, max) in [("reportingInstance", 128), ("action", 128), ("reason", 128), ("message", 1024)] {
        if key != "message" {
            required(errors, event, key, &Path::new(""));
        }
        if text(event, key).len() > max {
            errors.push(FieldError::invalid(key, "", format!("can have at most {max} characters")));
        }
    }
}

fn core_form(event: &Value) -> Value {
    let mut event = event.clone();
    crate::events::to_core(&mut event);
    event
}

/// A new event of `events.k8s.io`.
pub(crate) fn create(errors: &mut Errors, event: &Value) {
    let event = &core_form(event);
    common(errors, event, "reportingController");
    series(errors, event);

    if some(event, "eventTime").is_none() {
        errors.push(FieldError::required("eventTime", ""));
    }
    match text(event, "type") {
        "Normal" | "Warning" => {}
        "" => errors.push(FieldError::required("type", "")),
        other => errors.push(FieldError::invalid("type", "", format!("has invalid value: {other}"))),
    }

    for key in
        ["firstTimestamp", "lastTimestamp", "count", "source"].into_iter().filter(|key| non_empty(event, key).is_some())
    {
        errors.push(FieldError::invalid(key, "", "needs to be unset"));
    }
}

/// Through `events.k8s.io`, only the series of an event may change.
pub(crate) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    const IMMUTABLE_FIELDS: [&str; 13] = [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "type",
        "eventTime",
        "action",
        "related",
        "reportingComponent",
        "reportingInstance",
    ];

    let new = &core_form(new);
    let old = &core_form(old);
    common(errors, new, "reportingController");
    series(errors, new);
    for key in IMMUTABLE_FIELDS.into_iter().filter(|key| non_empty(new, key) != non_empty(old, key)) {
        let name = if key == "reportingComponent" { "reportingController" } else { key };
        errors.push(FieldError::invalid(name, shown(new, key), IMMUTABLE));
    }
}

/// Ignores empty values, because the two forms serialize different empty fields.
fn non_empty<'a>(event: &'a Value, key: &str) -> Option<&'a Value> {
    some(event, key).filter(|value| **value != "" && value.as_object().is_none_or(|fields| !fields.is_empty()))
}

fn series(errors: &mut Errors, event: &Value) {
    let Some(series) = some(event, "series") else { return };
    if int(series, "count").unwrap_or(0) < 2 {
        errors.push(FieldError::invalid("series.count", "", "should be at least 2"));
    }
    if some(series, "lastObservedTime").is_none() {
        errors.push(FieldError::required("series.lastObservedTime", ""));
    }
}

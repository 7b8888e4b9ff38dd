//! The `events.k8s.io/v1` Event. It shares storage with the core Event, which has different field names, and is stored
//! in the version in which it was written.
//!
//! Source: Kubernetes API reference, "Event".

use crate::events;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("events.k8s.io", "v1", "Event", Event).stored_as("", "v1", "Event", "events").short("ev")
}

struct Event;

impl Rules for Event {
    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::events::create(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::events::update(errors, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(events::NEW_FIELDS.to_vec())
    }

    fn stored_fields(&self) -> Vec<&str> {
        events::stored_fields()
    }

    fn field(&self, object: &Value, field: &str) -> String {
        events::field(object, field)
    }

    fn columns(&self) -> Vec<Column> {
        events::columns()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        events::cells(object, now)
    }

    fn name_cell(&self, _object: &Value) -> Option<String> {
        None
    }

    fn has_other_versions(&self) -> bool {
        true
    }

    fn convert(&self, object: &mut Value) {
        events::to_new(object);
    }
}

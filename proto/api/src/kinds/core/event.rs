//! Core Event. It shares storage with the `events.k8s.io/v1` Event, which has different field names, and is stored in
//! the version in which it was written.
//!
//! Source: Kubernetes API reference, "Event".

use crate::events;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Event", Event).short("ev")
}

struct Event;

impl Rules for Event {
    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::events::common(errors, object, "reportingComponent");
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(events::CORE_FIELDS.to_vec())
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
        events::to_core(object);
    }

    fn name_rule(&self) -> NameRule {
        metadata::segment
    }
}

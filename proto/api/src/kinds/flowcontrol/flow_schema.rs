//! The FlowSchema API kind: assigns requests to a priority level. See [`crate::fairness`].

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("flowcontrol.apiserver.k8s.io", "v1", "FlowSchema", FlowSchema).cluster().status()
}

struct FlowSchema;

impl Rules for FlowSchema {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            if spec.get("matchingPrecedence").and_then(Value::as_i64) == Some(0) {
                spec.shift_remove("matchingPrecedence");
            }
            or(spec, "matchingPrecedence", 1000);
        });
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::fairness::flow_schema(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::fairness::conditions(errors, new);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("PriorityLevel", "string", 0, "Priority level of matching requests"),
            ("MatchingPrecedence", "string", 0, "Matching precedence; the lowest value wins"),
            ("DistinguisherMethod", "string", 0, "How requests are divided into flows"),
            AGE,
            ("MissingPL", "string", 0, "Whether the referenced priority level is missing"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let dangling =
            meta::list_at(object, &["status", "conditions"]).iter().find(|condition| condition["type"] == "Dangling");
        vec![
            text(object, &["spec", "priorityLevelConfiguration", "name"]),
            meta::i64_at(object, &["spec", "matchingPrecedence"]).unwrap_or(0).to_string().into(),
            text_or(object, &["spec", "distinguisherMethod", "type"], NONE),
            age(object, now),
            dangling.map_or("?", |condition| meta::str_at(condition, &["status"])).into(),
        ]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
        strategy::keep_metadata(new, old, &["deletionGracePeriodSeconds"]);
    }
}

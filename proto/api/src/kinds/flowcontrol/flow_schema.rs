//! FlowSchema: which requests belong together, and to which priority level. What is done by it: [`crate::fairness`].

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("flowcontrol.apiserver.k8s.io", "v1", "FlowSchema", FlowSchema).cluster().status()
}

struct FlowSchema;

impl Rules for FlowSchema {
    fn defaults(&self, map: &mut Map<String, Value>) {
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

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::fairness::flow_schema(errs, object);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::fairness::conditions(errs, new);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("PriorityLevel", "string", 0, "The level that its requests go to"),
            ("MatchingPrecedence", "string", 0, "Of several that match, the lowest counts"),
            ("DistinguisherMethod", "string", 0, "What tells its flows apart"),
            AGE,
            ("MissingPL", "string", 0, "Whether its level is missing"),
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let dangling = meta::list_at(obj, &["status", "conditions"]).iter().find(|c| c["type"] == "Dangling");
        vec![
            text(obj, &["spec", "priorityLevelConfiguration", "name"]),
            meta::i64_at(obj, &["spec", "matchingPrecedence"]).unwrap_or(0).to_string().into(),
            text_or(obj, &["spec", "distinguisherMethod", "type"], NONE),
            age(obj, now),
            dangling.map_or("?", |condition| meta::str_at(condition, &["status"])).into(),
        ]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
        strategy::keep_metadata(new, old, &["deletionGracePeriodSeconds"]);
    }
}

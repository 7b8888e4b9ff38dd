//! Gateway API condition builders and status updates.

use super::gateway::Verdict;
use crate::action::{Action, Context};
use skiff_json::{Value, json};
use skiff_types::meta::{self, list_at};
use skiff_view::{Document, Resource};

pub fn status_update(object: &Document, status: Value) -> Option<Action> {
    (object.json["status"] != status).then(|| {
        let mut changed = object.json.clone();
        changed["status"] = status;
        // This is the storage version, which in upstream's CRDs is older than the version written to. The API server
        // fills in the field.
        changed.as_object_mut().and_then(|fields| fields.shift_remove("apiVersion"));
        Action::Update {
            resource: Resource::clone(&object.identity.resource),
            object: changed,
            subresource: Some("status"),
        }
    })
}

pub fn new_condition(kind: &str, is_true: bool, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": if is_true { "True" } else { "False" }, "reason": reason, "message": message})
}

pub fn verdict_condition<T>(kind: &str, verdict: &Verdict<T>) -> Value {
    match verdict {
        Ok(_) => new_condition(kind, true, kind, ""),
        Err(fault) => new_condition(kind, false, fault.reason, &fault.message),
    }
}

/// Adds timestamps and generations to `updated`, and retains conditions of other types from `before`.
pub fn conditions(context: &Context<'_>, object: &Document, before: &Value, mut updated: Vec<Value>) -> Vec<Value> {
    let before = list_at(before, &["conditions"]);
    for condition in &mut updated {
        let unchanged =
            before.iter().find(|old| old["type"] == condition["type"] && old["status"] == condition["status"]);
        condition["lastTransitionTime"] =
            unchanged.map_or_else(|| meta::format_time(context.now).into(), |old| old["lastTransitionTime"].clone());
        condition["observedGeneration"] = meta::generation(&object.json).into();
    }

    let retained = before.iter().filter(|old| updated.iter().all(|condition| condition["type"] != old["type"]));
    updated.iter().chain(retained).cloned().collect()
}

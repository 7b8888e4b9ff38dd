//! Conditions as the Gateway API has them, and the write of a status that differs.

use super::gateway::Verdict;
use crate::action::{Action, Context};
use serde_json::{Value, json};
use skiff_api::meta::{self, list_at};
use skiff_view::{Document, Resource};

pub fn write(object: &Document, status: Value) -> Option<Action> {
    (object.json["status"] != status).then(|| {
        let mut changed = object.json.clone();
        changed["status"] = status;
        // It is the stored one, which upstream's definitions have older than the one that is written to. The API fills that in.
        changed.as_object_mut().and_then(|fields| fields.shift_remove("apiVersion"));
        Action::Update {
            resource: Resource::clone(&object.identity.resource),
            object: changed,
            subresource: Some("status"),
        }
    })
}

pub fn stated(kind: &str, is: bool, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": if is { "True" } else { "False" }, "reason": reason, "message": message})
}

pub fn said<T>(kind: &str, verdict: &Verdict<T>) -> Value {
    match verdict {
        Ok(_) => stated(kind, true, kind, ""),
        Err(why) => stated(kind, false, why.reason, &why.message),
    }
}

/// These with their times, and those of other types that stood in `before`.
pub fn conditions(c: &Context<'_>, object: &Document, before: &Value, mut own: Vec<Value>) -> Vec<Value> {
    let before = list_at(before, &["conditions"]);
    for one in &mut own {
        let same = before.iter().find(|old| old["type"] == one["type"] && old["status"] == one["status"]);
        one["lastTransitionTime"] =
            same.map_or_else(|| meta::format_time(c.now).into(), |old| old["lastTransitionTime"].clone());
        one["observedGeneration"] = meta::generation(&object.json).into();
    }
    own.iter().chain(before.iter().filter(|old| own.iter().all(|one| one["type"] != old["type"]))).cloned().collect()
}

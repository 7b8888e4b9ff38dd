//! Reads lists and readiness from JSON, independently of the types that the client uses.

use skiff_json::Value;

/// The items of a list.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

/// Whether an object's Ready condition is True, and its node is not silent.
pub fn is_ready(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
        && skiff_failover::suspicion::label(object).is_none()
}

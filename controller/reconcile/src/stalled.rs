//! The condition `Stalled` of a workload whose rollout was rolled back. Clients that use kstatus, such as Flux and
//! Helm 4, take it for a failure.

use crate::action::time;
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_json::json;
use skiff_objects::rollback::Rollback;

pub const STALLED: &str = "Stalled";
pub const REASON: &str = "RolledBack";

/// Adds or removes the condition, and returns whether it was there. Each kind has its own type of condition.
pub fn sync<T: Serialize + DeserializeOwned>(
    conditions: &mut Vec<T>,
    rollback: Option<&Rollback>,
    now: Timestamp,
) -> bool {
    let is_ours = |condition: &T| {
        let condition = json!(condition);
        condition["type"] == STALLED && condition["reason"] == REASON
    };
    let existing = conditions.iter().position(is_ours);

    if let Some(index) = existing {
        if rollback.is_some_and(|rollback| json!(conditions[index])["message"] == rollback.message.as_str()) {
            return true;
        }
        conditions.remove(index);
    }

    if let Some(Rollback { message, .. }) = rollback {
        let condition = json!({
            "type": STALLED, "status": "True", "reason": REASON, "message": message, "lastTransitionTime": time(now),
        });
        conditions.extend(skiff_json::from_value::<T>(condition).ok());
    }
    existing.is_some()
}

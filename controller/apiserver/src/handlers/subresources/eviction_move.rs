//! Holds back the eviction of a ready pod from a cordoned node until its replacement is prepared
//! (`docs/decisions/0060-replacement-first.md`).

use crate::components::call::Call;
use crate::handlers::state::State;
use crate::handlers::verbs::commit::{Committed, Write, commit};
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use jiff::{SignedDuration, Timestamp};
use skiff_api::status::Status;
use skiff_failover::pod_moves::{Cause, MOVE, Move, Stage};
use skiff_json::{Value, json};
use skiff_types::keys::REPLACEMENT_PENDING;
use skiff_types::meta;
use std::time::Duration;

/// COMPAT(0.3): those leaders never respond to a request.
const RESPONSE_MAX: SignedDuration = SignedDuration::from_secs(5);
/// The controllers give up earlier, unless such a leader has taken over, or `minReadySeconds` is longer.
const STAGE_MAX: SignedDuration = SignedDuration::from_mins(10);
/// `kubectl drain` repeats an eviction only after 5 s, so the first request waits this many intervals.
const POLLS_MAX: usize = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ATTEMPTS_MAX: usize = 8;

/// Whether the pod serves, has a controller that replaces it, and is on a cordoned node.
pub(super) async fn applies(state: &State, pod: &Value) -> Result<bool, Status> {
    let kind = meta::controller_of(pod).and_then(|owner| owner["kind"].as_str());
    if !is_serving(pod) || !matches!(kind, Some("ReplicaSet" | "ReplicationController" | "StatefulSet")) {
        return Ok(false);
    }

    let key = keys::object_of("", "nodes", "", meta::str_at(pod, &["spec", "nodeName"]));
    let node = state.read_key(&key, Consistency::Linearizable).await?;
    Ok(node.is_some_and(|node| meta::bool_at(&node.decode(), &["spec", "unschedulable"])))
}

pub(super) fn is_serving(pod: &Value) -> bool {
    let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    meta::list_at(pod, &["status", "conditions"]).iter().any(is_ready)
        && skiff_failover::suspicion::label(pod).is_none()
}

/// Asks the pod to move, and rejects the eviction while that is under way. An in-process client repeats its
/// request soon enough, so only a remote one waits.
pub(super) async fn hold(state: &State, call: &Call, is_remote: bool) -> Result<(), Status> {
    let name = &call.info.name;
    let mut request = request(state, call).await?;

    let may_wait = request.stage == Stage::Requested && is_remote;
    for _ in 0..if may_wait { POLLS_MAX } else { 0 } {
        if !is_held(&request, state.now()) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let pod = state.must_read(&call.kind, call.namespace(), name, Consistency::Local).await?.decode();
        request = request_of(&pod).unwrap_or(request);
    }
    if !is_held(&request, state.now()) {
        return Ok(());
    }

    let reason = if request.message.is_empty() { "its replacement is being prepared" } else { &request.message };
    let mut status = Status::too_many_requests(format!("Cannot evict pod yet: {reason}."), 0);
    if let Some(details) = &mut status.details {
        details.causes.push(json!({"reason": REPLACEMENT_PENDING, "message": reason}));
    }
    Err(status)
}

fn request_of(pod: &Value) -> Option<Move> {
    Move::parse(meta::annotation(pod, MOVE)?).filter(|request| request.cause != Cause::Rebalance)
}

fn is_held(request: &Move, now: Timestamp) -> bool {
    let limit = if request.stage == Stage::Requested { RESPONSE_MAX } else { STAGE_MAX };
    request.stage.is_pending() && request.age(now) < limit
}

/// Returns the pod's request, which it stores first if there is none.
async fn request(state: &State, call: &Call) -> Result<Move, Status> {
    let name = &call.info.name;
    for _ in 0..ATTEMPTS_MAX {
        let current = state.must_read(&call.kind, call.namespace(), name, Consistency::Linearizable).await?;
        let mut pod = current.decode();
        if let Some(request) = request_of(&pod) {
            return Ok(request);
        }

        let request = Move::new(Cause::Drain, Stage::Requested, state.now());
        meta::set_annotation(&mut pod, MOVE, &request.annotation());
        let write = Write {
            key: keys::object(&call.kind, call.namespace(), name),
            expected: current.revision,
            value: Some(Stored::encode(&pod, "Pod", "v1")),
            fence: call.fence,
            ..Default::default()
        };
        if let Committed::Done(_) = commit(state, write).await? {
            return Ok(request);
        }
    }
    Err(Status::too_many_requests("the pod is being modified concurrently: try again", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eviction_is_held_for_a_bounded_time() {
        for (stage, age_s, expected) in [
            (Stage::Requested, 4, true),
            (Stage::Requested, 5, false),
            (Stage::Starting, 599, true),
            (Stage::Starting, 600, false),
            (Stage::Starting, -600, false),
            (Stage::Queued, 1, true),
            (Stage::Replaced, 0, false),
            (Stage::Unplaced, 0, false),
            (Stage::Failing, 0, false),
            (Stage::Released, 0, false),
        ] {
            let request = Move::new(Cause::Drain, stage, Timestamp::UNIX_EPOCH);
            assert_eq!(is_held(&request, Timestamp::from_second(age_s).unwrap()), expected, "{stage:?} {age_s}");
        }
    }
}

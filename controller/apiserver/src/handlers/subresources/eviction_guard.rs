//! Guard pods, which hold up the drain of their node. They cannot be evicted: their controller deletes them once the
//! node may go offline.

use crate::components::call::Call;
use crate::handlers::state::State;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::keys::DRAIN_GUARD;
use skiff_types::meta;
use std::time::Duration;

/// A drain evicts right after its cordon, so a request waits this many intervals for the decision.
const POLLS_MAX: usize = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Rejects the eviction of a guard pod. If the pod is deleted meanwhile, the result is 404, which a drain accepts.
pub(super) async fn check(state: &State, call: &Call, pod: &Value, dry_run: bool) -> Result<(), Status> {
    let reason_of = |pod: &Value| meta::annotation(pod, DRAIN_GUARD).map(String::from);
    let Some(mut reason) = reason_of(pod).filter(|_| call.namespace() == "kube-system") else { return Ok(()) };
    if dry_run && reason.is_empty() {
        return Ok(());
    }

    for _ in 0..POLLS_MAX {
        if !reason.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let current = state.must_read(&call.kind, call.namespace(), &call.info.name, Consistency::Linearizable).await?;
        reason = reason_of(&current.decode()).unwrap_or_default();
    }

    let node = meta::str_at(pod, &["spec", "nodeName"]);
    let reason = if reason.is_empty() { "it is checked once it is cordoned; cordon it, and retry" } else { &reason };
    Err(Status::too_many_requests(format!("Node {node} must stay online: {reason}"), 0))
}

//! Publishes a node's silence in Skiff's own condition (`skiff_failover::suspicion`), and withholds its fencing lease.
//!
//! Only a heartbeat removes these marks, so they survive a leader change. A pod's mark is removed by its node's next
//! report of that pod: after a reboot, heartbeats resume before the pods do.

use super::excluded::is_being_fenced;
use super::object::{NODE_LOST, event, name, note, resource};
use crate::action::{Action, Context, Plan, time};
use crate::clock::after;
use crate::liveness::Stage;
use crate::pods;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use skiff_failover::fencing::{LEASE_WITHHELD, annotation};
use skiff_failover::suspicion::{self, SUSPECTED, TIMEOUT};
use skiff_json::{Value, json};
use skiff_view::{Key, Pod};

/// How long a returned node has to report its pods. COMPAT(0.2): a report through those servers leaves the mark in
/// place.
const REPORT_WITHIN: SignedDuration = SignedDuration::from_secs(30);

/// The node's new condition and its event, or `None` if the stored one is right.
pub(super) fn node_condition(context: &Context<'_>, node: &Node) -> Option<(NodeCondition, Action)> {
    let is_silent = suspicion::is_silent(node);
    let (status, reason, message) = match context.liveness.stage(name(node)) {
        Some(Stage::Suspected | Stage::Unreachable) if !suspicion::is_suspected(node) => {
            ("True", "NodeSuspected", "The node sends no heartbeats and has probably failed")
        }
        Some(Stage::Disconnected) if !is_silent && is_being_fenced(context.view, node) => {
            ("Unknown", "NodeFenced", "The node gets no fencing lease until its pods with replicated volumes have left")
        }
        Some(Stage::Disconnected) if !is_silent => (
            "Unknown",
            "NodeDisconnected",
            "The node sends no heartbeats but may still serve. Check its connection to the servers",
        ),
        None if is_silent && context.liveness.is_live(name(node)) => {
            ("False", "NodeReturned", "The node is sending heartbeats again")
        }
        _ => return None,
    };

    let condition = NodeCondition {
        type_: SUSPECTED.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_heartbeat_time: None,
        last_transition_time: Some(time(context.now)),
    };
    Some((condition, event(node, status != "False", reason, message.into())))
}

/// When the node's condition last changed.
pub(super) fn changed_at(node: &Node) -> Option<Timestamp> {
    Some(suspicion::condition(node)?.last_transition_time.as_ref()?.0)
}

/// The pod's new condition, or `None` if the stored one is right.
pub(super) fn pod_condition(context: &Context<'_>, node: &Node, pod: &Pod, plan: &mut Plan) -> Option<Value> {
    let condition = |status: &str, reason: &str, message: &str| {
        let now = time(context.now);
        json!({"type": SUSPECTED, "status": status, "reason": reason, "message": message, "lastTransitionTime": now})
    };

    if !pod.is_suspected {
        let is_lost = context.liveness.lost_since(name(node)).is_some() && pods::is_active(pod);
        return is_lost.then(|| condition("True", NODE_LOST, "The node stopped sending heartbeats"));
    }

    if !context.liveness.is_live(name(node)) || suspicion::is_silent(node) {
        return None;
    }

    let deadline = changed_at(node).map(|returned| after(returned, REPORT_WITHIN));
    if let Some(deadline) = deadline.filter(|deadline| *deadline > context.now) {
        plan.requeue_at(deadline);
        return None;
    }
    Some(condition("False", "NodeReturned", "The node is sending heartbeats again"))
}

/// The write that withholds a silent node's fencing lease, or releases that of a returned node.
pub(super) fn lease_mark(context: &Context<'_>, node: &Node) -> Option<Action> {
    let mark = match annotation(node, LEASE_WITHHELD) {
        None if context.liveness.stage(name(node)).is_some() => Some("true"),
        Some(_) if context.liveness.is_live(name(node)) => None,
        _ => return None,
    };

    let patch = json!({"metadata": {"annotations": {LEASE_WITHHELD: mark}}});
    Some(Action::Patch { resource: resource(), key: Key::new("", name(node)), subresource: None, patch })
}

pub(super) fn invalid_timeout_event(context: &Context<'_>, node: &Node) -> Option<Action> {
    let error = suspicion::timeout_of(node)?.err()?;
    note(node, true, "InvalidSuspicionTimeout", format!("The annotation {TIMEOUT} is ignored: {error}"))
        .once(context.view)
}

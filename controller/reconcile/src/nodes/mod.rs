//! Node lifecycle controller: maintains condition taints and marks nodes that stop sending heartbeats. See [`eviction`]
//! for pod eviction, [`suspicion`] for the time before the grace period ends, and [`subnets`]
//! for pod CIDR allocation.

mod awaited;
mod eviction;
mod excluded;
mod fenced;
mod leases;
mod object;
mod subnets;
mod suspicion;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan, time, value};
use crate::{Controller, Reads};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use skiff_failover::cut_off::PODS_UNREACHABLE;
use skiff_failover::fencing::UNREACHABLE;
use skiff_view::{Change, Key, View};
use std::sync::Arc;

pub(crate) use awaited::{may_return, waits_for_boot};
pub use excluded::is_being_fenced;
pub(crate) use leases::Leases;
pub use object::{NODE_LOST, resource};
use object::{NOT_READY, TTL, event, name};
pub(crate) use subnets::Subnets;

pub(crate) struct Nodes;

impl Controller for Nodes {
    fn name(&self) -> &'static str {
        "nodes"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "nodes"), ("", "pods")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "nodes" if !change.gone => vec![change.key.clone()],
            // A pod was bound to the node, which may already be lost.
            "pods" => change.nodes[1].iter().map(|name| Key::new("", name)).collect(),
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.nodes.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(node) = context.view.nodes.get(key) else { return plan };
        let unreachable_since = context.liveness.unreachable_since(&key.name);

        sync_conditions(context, node, unreachable_since, &mut plan);
        if !subnets::awaits_cidr(context, node) {
            let is_annotating = ensure_ttl_annotation(node, &mut plan);
            if !is_annotating {
                sync_taints(context, node, unreachable_since.is_some(), &mut plan);
            }
        }
        plan.actions.extend(suspicion::lease_mark(context, node));
        plan.actions.extend(suspicion::invalid_timeout_event(context, node));

        for (_, pod) in context.view.pods_on(&key.name) {
            let unready = (unreachable_since.is_some() && pod.is_ready()).then(|| unready_condition(context));
            let suspected = suspicion::pod_condition(context, node, pod, &mut plan);
            let conditions: Vec<_> = unready.into_iter().chain(suspected).collect();
            if !conditions.is_empty() {
                plan.push(Action::Conditions { object: pod.identity.clone(), conditions });
            }
        }

        excluded::plan(context, node, &mut plan);
        eviction::plan(context, node, &mut plan);
        plan
    }
}

const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
const PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
const NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";

pub fn is_ready(node: &Node) -> bool {
    ready_status(node) == Some("True")
}

/// The time at which the node became Ready, or last returned from silence.
pub(crate) fn ready_since(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    ready.last_transition_time.as_ref().map(|time| time.0).max(suspicion::changed_at(node))
}

fn ready_status(node: &Node) -> Option<&str> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == "Ready").map(|condition| condition.status.as_str())
}

/// Sets the annotation that kubelets read as the cache TTL for Secrets and ConfigMaps. It is 0, because changes are
/// pushed to agents. Returns true if a write was needed.
fn ensure_ttl_annotation(node: &Arc<Node>, plan: &mut Plan) -> bool {
    if node.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(TTL)) {
        return false;
    }
    let patch = skiff_json::json!({"metadata": {"annotations": {TTL: "0"}}});
    plan.push(Action::Patch { resource: resource(), key: Key::new("", name(node)), subresource: None, patch });
    true
}

/// Writes the conditions that the leader reports on behalf of a silent node.
fn sync_conditions(context: &Context<'_>, node: &Node, unreachable_since: Option<Timestamp>, plan: &mut Plan) {
    let suspicion = suspicion::node_condition(context, node);
    let unknown_since = unreachable_since.filter(|_| ready_status(node) != Some("Unknown"));
    if suspicion.is_none() && unknown_since.is_none() {
        return;
    }

    let mut changed = node.clone();
    let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
    let mut events = Vec::new();
    if let Some(since) = unknown_since {
        mark_unknown(context, conditions, since);
        events.push(event(node, true, "NodeNotReady", format!("Node {} stopped sending heartbeats", name(node))));
    }
    if let Some((condition, event)) = suspicion {
        set_condition(conditions, condition);
        events.push(event);
    }

    plan.push(Action::Update { resource: resource(), object: value(&changed), subresource: Some("status") });
    plan.actions.extend(events);
}

/// Sets the standard conditions to Unknown, because the agent no longer reports.
fn mark_unknown(context: &Context<'_>, conditions: &mut Vec<NodeCondition>, since: Timestamp) {
    for type_ in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        let heartbeat = conditions
            .iter()
            .find(|condition| condition.type_ == type_)
            .and_then(|condition| condition.last_heartbeat_time.clone());
        let unknown = NodeCondition {
            type_: type_.into(),
            status: "Unknown".into(),
            reason: Some("NodeStatusUnknown".into()),
            message: Some("Kubelet stopped posting node status.".into()),
            last_heartbeat_time: heartbeat.or_else(|| Some(time(since))),
            last_transition_time: Some(time(context.now)),
        };
        set_condition(conditions, unknown);
    }
}

/// A new condition goes first, because scripts read `Ready` as the last one.
fn set_condition(conditions: &mut Vec<NodeCondition>, new: NodeCondition) {
    match conditions.iter_mut().find(|old| old.type_ == new.type_) {
        Some(old) => *old = new,
        None => conditions.insert(0, new),
    }
}

/// Syncs the node's condition taints with its state.
fn sync_taints(context: &Context<'_>, node: &Arc<Node>, is_lost: bool, plan: &mut Plan) {
    let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    let status = if is_lost { Some("Unknown") } else { ready_status(node) };
    let (is_unreachable, is_not_ready) = match status {
        Some("True") => (false, false),
        Some("Unknown") => (true, false),
        _ => (false, true),
    };

    let has_condition = |type_: &str| {
        let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
        conditions.into_iter().flatten().any(|condition| condition.type_ == type_ && condition.status == "True")
    };
    let condition_taints = [
        (MEMORY_PRESSURE, "NoSchedule", has_condition("MemoryPressure")),
        (DISK_PRESSURE, "NoSchedule", has_condition("DiskPressure")),
        (PID_PRESSURE, "NoSchedule", has_condition("PIDPressure")),
        (NETWORK_UNAVAILABLE, "NoSchedule", has_condition("NetworkUnavailable") || has_condition(PODS_UNREACHABLE)),
        (UNREACHABLE, "NoSchedule", is_unreachable),
        (UNREACHABLE, "NoExecute", is_unreachable),
        (NOT_READY, "NoSchedule", is_not_ready),
        (NOT_READY, "NoExecute", is_not_ready),
        (UNSCHEDULABLE, "NoSchedule", is_cordoned),
    ];

    let old = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let mut taints = old.clone();
    for (key, effect, is_desired) in condition_taints {
        let is_match = |taint: &Taint| taint.key == key && taint.effect == effect;
        match (taints.iter().any(is_match), is_desired) {
            (false, true) => taints.push(Taint {
                key: key.into(),
                effect: effect.into(),
                time_added: Some(time(context.now)),
                value: None,
            }),
            (true, false) => taints.retain(|taint| !is_match(taint)),
            _ => {}
        }
    }

    // Toleration time counts from `timeAdded`, which manually added taints lack.
    for taint in taints.iter_mut().filter(|taint| taint.effect == "NoExecute") {
        taint.time_added.get_or_insert_with(|| time(context.now));
    }

    if taints != old {
        let mut changed = (**node).clone();
        changed.spec.get_or_insert_default().taints = Some(taints).filter(|taints| !taints.is_empty());
        plan.push(Action::Update { resource: resource(), object: value(&changed), subresource: None });
    }
}

fn unready_condition(context: &Context<'_>) -> skiff_json::Value {
    skiff_json::json!({
        "type": "Ready",
        "status": "False",
        "reason": NODE_LOST,
        "message": "The node stopped sending heartbeats",
        "lastTransitionTime": time(context.now),
    })
}

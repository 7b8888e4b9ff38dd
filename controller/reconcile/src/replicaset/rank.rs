//! Ranks pods for deletion when scaling down.
//!
//! Source of the order: Kubernetes documentation, "ReplicaSet", "Scaling a ReplicaSet".

use crate::owned::controller_of;
use crate::pods;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use skiff_view::{Pod, View};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Fields are in priority order. Pods with a lower rank are deleted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    is_assigned: bool,
    phase: u8,
    is_ready: bool,
    /// The pod's deletion cost annotation.
    cost: i64,
    /// Without a probe, a Ready pod may still be starting.
    may_listen: bool,
    /// Related pods on the same node. Deleting these first improves spreading.
    colocated: Reverse<usize>,
    /// The most recently ready pod is deleted first.
    ready_since: Reverse<Timestamp>,
    restarts: Reverse<i32>,
    /// The newest pod is deleted first.
    created: Reverse<Timestamp>,
    /// A deterministic tiebreaker.
    name: String,
}

/// `per_node` is the result of [`related_per_node`].
pub fn rank(pod: &Pod, per_node: &BTreeMap<String, usize>) -> Rank {
    Rank {
        is_assigned: pod.node.is_some(),
        phase: match &*pod.phase {
            "Pending" => 0,
            "Unknown" => 1,
            _ => 2,
        },
        is_ready: (pod.is_ready() && !pod.is_suspected) ^ skiff_types::bug!("ready_pods_go_first"),
        cost: pod.deletion_cost,
        may_listen: pod.listening.as_ref().is_none_or(|ports| !ports.is_empty()),
        colocated: Reverse(pod.node.as_deref().and_then(|node| per_node.get(node)).copied().unwrap_or(0)),
        ready_since: Reverse(pods::ready_since(pod).unwrap_or(Timestamp::MAX)),
        restarts: Reverse(pod.restarts),
        created: Reverse(pod.created.unwrap_or(Timestamp::UNIX_EPOCH)),
        name: pod.identity.key.name.clone(),
    }
}

/// Counts per node the active pods of all ReplicaSets with the same owner.
pub fn related_per_node(view: &View, set: &ReplicaSet) -> BTreeMap<String, usize> {
    let owner = controller_of(&set.metadata).map(|owner| owner.uid.as_str());
    let siblings = view.replica_sets.namespace(set.metadata.namespace.as_deref().unwrap_or_default());
    let identities = siblings.map(|(_, sibling)| &sibling.packed.identity);
    let siblings = identities
        .filter(|identity| owner.is_some() && identity.controller().map(|controller| controller.uid.as_str()) == owner);
    let related: BTreeSet<&str> =
        siblings.map(|identity| identity.uid.as_str()).chain(set.metadata.uid.as_deref()).collect();

    let mut count = BTreeMap::new();
    for (_, pod) in related.into_iter().flat_map(|uid| view.pods_of(uid)).filter(|(_, pod)| pods::is_active(pod)) {
        if let Some(node) = &pod.node {
            *count.entry(node.to_string()).or_default() += 1;
        }
    }
    count
}

//! The condition by which Skiff reports a silent node long before the standard conditions change
//! (`docs/reference/failover.md`).
//!
//! Other software takes irreversible steps when a node or pod stops being Ready, such as promoting a database replica.
//! Skiff's own fast, reversible steps therefore follow [`SUSPECTED`] instead.

use crate::fencing::annotation;
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use skiff_json::Value;
use skiff_types::duration::{self, InvalidDuration};
use skiff_types::meta;
use std::time::Duration;

/// A condition of nodes and pods. `True` means that the node has probably failed. On a node, `Unknown` means that it
/// sends no heartbeats but probably still serves.
pub const SUSPECTED: &str = "skiff.dev/Suspected";

/// The annotation by which a Node overrides `--node-suspicion-timeout`.
pub const TIMEOUT: &str = "skiff.dev/suspicion-timeout";
/// The shortest suspicion timeout: four heartbeats.
pub const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A node's [`SUSPECTED`] condition.
pub fn condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == SUSPECTED)
}

/// Whether the node has probably failed.
pub fn is_suspected(node: &Node) -> bool {
    condition(node).is_some_and(|condition| condition.status == "True")
}

/// Whether the node sends no heartbeats, whatever the cause.
pub fn is_silent(node: &Node) -> bool {
    condition(node).is_some_and(|condition| condition.status != "False")
}

/// The word that tables show for a silent node or a suspected pod.
pub fn label(node_or_pod: &Value) -> Option<&'static str> {
    let conditions = meta::list_at(node_or_pod, &["status", "conditions"]);
    let condition = conditions.iter().find(|condition| meta::str_at(condition, &["type"]) == SUSPECTED)?;

    match meta::str_at(condition, &["status"]) {
        "True" => Some("Suspected"),
        "Unknown" => Some("Disconnected"),
        _ => None,
    }
}

/// Parses a suspicion timeout such as `5s`.
pub fn parse_timeout(text: &str) -> Result<Duration, InvalidDuration> {
    let timeout = duration::parse_or_seconds(text)?;
    if timeout < TIMEOUT_MIN {
        return Err(InvalidDuration::TooShort(text.into(), TIMEOUT_MIN));
    }

    Ok(timeout)
}

/// The node's own suspicion timeout, if it has one.
pub fn timeout_of(node: &Node) -> Option<Result<Duration, InvalidDuration>> {
    annotation(node, TIMEOUT).map(parse_timeout)
}

/// The timeout that applies to a node. An invalid one of its own does not, and the node controller reports that.
pub fn timeout(node: &Node, of_cluster: Duration) -> Duration {
    timeout_of(node).and_then(Result::ok).unwrap_or(of_cluster)
}

/// Whether so many nodes are silent that the leader is probably the one cut off, and moves no pods.
pub fn are_most_silent(silent: usize, nodes: usize) -> bool {
    silent * 2 > nodes
}

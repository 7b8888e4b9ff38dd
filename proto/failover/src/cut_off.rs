//! The condition by which the leader marks a node that runs, but whose pods the other nodes do not reach.

use k8s_openapi::api::core::v1::Node;

/// A node has this condition only while it is `True`.
pub const PODS_UNREACHABLE: &str = "skiff.dev/PodsUnreachable";

pub fn is_cut_off(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == PODS_UNREACHABLE && condition.status == "True")
}

//! Well-known keys and accessors of Node objects, shared by the node controllers.

use crate::action::{Action, EventNote};
use k8s_openapi::api::core::v1::Node;
use skiff_view::{Key, Resource};

pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// The reason of the pod conditions that the leader sets for a lost node. An agent that sees it sends the pod's status
/// again.
pub const NODE_LOST: &str = "NodeLost";

pub fn resource() -> Resource {
    Resource::new("", "v1", "nodes")
}

pub(super) const TTL: &str = "node.alpha.kubernetes.io/ttl";

pub(super) fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

pub(super) fn event(node: &Node, is_warning: bool, reason: &'static str, message: String) -> Action {
    Action::Event(note(node, is_warning, reason, message))
}

pub(super) fn note(node: &Node, is_warning: bool, reason: &'static str, message: String) -> EventNote {
    let uid = node.metadata.uid.clone().unwrap_or_default();
    EventNote {
        resource: resource(),
        kind: "Node".into(),
        key: Key::new("", name(node)),
        uid,
        warning: is_warning,
        reason,
        message,
    }
}

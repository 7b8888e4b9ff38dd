//! Decides whether a pod or a node serves. Either stays Ready for a while after the node has gone silent.

use skiff_client::kinds::{Node, NodeExt as _, Pod, PodExt as _, ResourceExt as _};
use skiff_types::suspicion::{self, SUSPECTED};

pub fn node_serves(node: &Node) -> bool {
    node.is_ready() && !suspicion::is_silent(node)
}

pub fn pod_serves(pod: &Pod) -> bool {
    pod.is_ready() && pod.condition(SUSPECTED).is_none_or(|condition| condition.status == "False")
}

/// The serving pods of the owner with this UID.
pub fn serving_pods<'p>(pods: &'p [Pod], owner_uid: &'p str) -> impl Iterator<Item = &'p Pod> {
    pods.iter().filter(move |pod| pod.owners().iter().any(|owner| owner.uid == owner_uid) && pod_serves(pod))
}

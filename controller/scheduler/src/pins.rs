//! Finds the node that a pod must follow other pods to, because it shares a volume that one node has at a time.

use crate::choice;
use crate::classes::Class;
use crate::ids::NodeId;
use crate::node::PodCount;
use crate::state::State;

/// The node that the class is pinned to, because other pods there share one of its open PVCs.
pub fn pinned_node(state: &State, class: &Class) -> Option<NodeId> {
    let storage = &class.facts.storage;
    let open = storage.open.iter().filter(|_| !skiff_types::bug!("open_claims_not_shared"));

    let pins = open.flat_map(|claim| {
        let is_replicated = storage.replicated.contains(claim);
        state.users_of(claim).filter_map(move |(id, users)| {
            let pin = if is_replicated { replicated_pin(state, class, id, users)? } else { Pin::Required };
            Some((pin, id))
        })
    });
    pins.min().map(|(_, id)| id)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pin {
    Required,
    /// The pod starts there at once. Elsewhere it would wait until the volume is detached.
    Preferred,
}

/// A replicated volume leaves a node with its last pod, or when it is taken from a lost or faulty node.
fn replicated_pin(state: &State, class: &Class, id: NodeId, users: PodCount) -> Option<Pin> {
    let node = &state.nodes.slab[id];
    node.facts.as_ref().filter(|facts| !facts.is_without_storage)?;

    if users.pods > users.ending {
        return Some(Pin::Required);
    }
    choice::fits(state, class, node).then_some(Pin::Preferred)
}

//! Selects the best node for a pod by filtering and scoring all nodes. [`crate::order`] finds the same node faster for
//! classes with many pods.

use crate::classes::Class;
use crate::fit;
use crate::ids::NodeId;
use crate::node::Node;
use crate::score::{Score, score};
use crate::state::State;
use crate::topology_rules::Part;
use skiff_objects::node_labels::KEEPS_BACKUPS;

/// The node's score for the class, from the node itself and `part` of the topology counts. None if the class does not
/// fit.
pub fn evaluate(state: &State, class: &Class, id: NodeId, node: &Node, part: Part) -> Option<Score> {
    if !fit::check(node, &class.facts, |_| {}) {
        return None;
    }
    let affinity_score = state.topology.read(&class.links, node, part).ok()?;
    let outline = &state.nodes.outlines[id.index()];
    Some(score(node, outline, &class.facts, state.siblings(class, id)).plus(affinity_score))
}

pub fn fits(state: &State, class: &Class, node: &Node) -> bool {
    fit::check(node, &class.facts, |_| {}) && state.topology.read(&class.links, node, Part::All).is_ok()
}

/// The best node, by full scan.
pub fn scan(state: &State, class: &Class) -> Option<NodeId> {
    let scored = |(id, node)| Some((evaluate(state, class, id, node, Part::All)?, id));
    if let Some(names) = class.facts.selection.names() {
        let named_nodes = names.iter().filter_map(|name| state.nodes.find(name));
        return named_nodes.map(|id| (id, &state.nodes.slab[id])).filter_map(scored).min().map(|(_, id)| id);
    }

    let mut best = None;
    match state.topology.zones(&class.links, state.nodes.present.len()) {
        Some(zones) => {
            for (neighbours, nodes) in zones {
                improve_best(state, class, nodes.iter().copied(), neighbours, &mut best);
            }
        }
        None => improve_best(state, class, (0..state.nodes.outlines.len() as u32).map(NodeId::new), 0, &mut best),
    }
    best.map(|(_, id)| id)
}

/// Updates `best` from these nodes, whose zone has at least `neighbours` sibling pods.
fn improve_best(
    state: &State,
    class: &Class,
    nodes: impl Iterator<Item = NodeId>,
    neighbours: i64,
    best: &mut Option<(Score, NodeId)>,
) {
    // Preferences can raise a node's score above what its outline suggests. Without them, skip nodes whose best case
    // cannot win.
    let can_use_outline = class.facts.preferred.is_empty() && !class.links.can_pull();
    for id in nodes {
        let outline = &state.nodes.outlines[id.index()];
        if !outline.has_capacity(&class.facts.requests) {
            continue;
        }

        if can_use_outline
            && best.is_some_and(|(best, _)| best <= Score { neighbours, ..Score::best_case(outline, &class.facts) })
        {
            continue;
        }

        if let Some(score) = evaluate(state, class, id, &state.nodes.slab[id], Part::All)
            && best.is_none_or(|best| (score, id) < best)
        {
            *best = Some((score, id));
        }
    }
}

/// The node for a pod that creates a local volume of a Compose project. `None` for other pods, and if none fits.
///
/// A project stops with any machine that has one of its volumes, so they stay together, and apart from their backups.
/// Only explicit preferences count for more.
pub fn for_new_volume(state: &State, class: &Class) -> Option<NodeId> {
    let project = class.facts.storage.project.as_ref()?;
    let homes = class.facts.storage.project_nodes.as_ref()?;

    let ranked = state.nodes.iter().filter_map(|(id, node)| {
        let score = evaluate(state, class, id, node, Part::All)?;
        let is_home = homes.contains(&*node.name) || state.project_pods.contains_key(&(project.clone(), id));
        let keeps_backups = node.facts.as_ref().is_some_and(|facts| facts.labels.contains_key(KEEPS_BACKUPS));
        Some((score.affinity, score.soft_taints, score.crowding, !is_home, keeps_backups, score, id))
    });
    ranked.min().map(|(.., id)| id)
}

/// The first fitting node by name after the last one chosen, wrapping around.
pub fn next(state: &State, class: &Class, last: Option<&str>) -> Option<NodeId> {
    let present = &state.nodes.present;
    let start = last.map_or(0, |last| present.partition_point(|id| *state.nodes.slab[*id].name <= *last));
    let ring = present[start..].iter().chain(&present[..start]).copied();
    ring.into_iter().find(|id| fits(state, class, &state.nodes.slab[*id]))
}

/// A random fitting node.
pub fn any(state: &State, class: &Class, random: &mut dyn FnMut() -> u64) -> Option<NodeId> {
    let fitting: Vec<_> = state.nodes.iter().filter(|(_, node)| fits(state, class, node)).map(|(id, _)| id).collect();
    let number = random();
    let count = fitting.len() as u64;
    fitting.get((number.checked_rem(count)?) as usize).copied()
}

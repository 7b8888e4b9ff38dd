//! Which node a pod of a class goes to, by looking at every node. [`crate::order`] finds the same one with less work for pods that have equals.

use crate::classes::Class;
use crate::fit;
use crate::ids::NodeId;
use crate::node::Node;
use crate::reading::Part;
use crate::score::{Score, score};
use crate::state::State;

/// The node's score for the class, as far as it depends on the node itself and on `part` of the counts; None where it does not fit.
pub fn evaluate(state: &State, class: &Class, id: NodeId, node: &Node, part: Part) -> Option<Score> {
    if !fit::check(node, &class.facts, |_| {}) {
        return None;
    }
    let pull = state.topology.read(&class.links, node, part).ok()?;
    let outline = &state.nodes.outlines[id.index()];
    Some(score(node, outline, &class.facts, state.siblings(class, id)).plus(pull))
}

pub fn fits(state: &State, class: &Class, node: &Node) -> bool {
    fit::check(node, &class.facts, |_| {}) && state.topology.read(&class.links, node, Part::All).is_ok()
}

/// The best of all nodes.
pub fn scan(state: &State, class: &Class) -> Option<NodeId> {
    let scored = |(id, node)| Some((evaluate(state, class, id, node, Part::All)?, id));
    if let Some(names) = class.facts.selection.names() {
        let named = names.iter().filter_map(|name| state.nodes.find(name));
        return named.map(|id| (id, &state.nodes.slab[id])).filter_map(scored).min().map(|(_, id)| id);
    }
    let mut best = None;
    match state.topology.zones(&class.links, state.nodes.present.len()) {
        Some(zones) => zones
            .into_iter()
            .for_each(|(neighbours, nodes)| better(state, class, nodes.iter().copied(), neighbours, &mut best)),
        None => better(state, class, (0..state.nodes.outlines.len() as u32).map(NodeId::new), 0, &mut best),
    }
    best.map(|(_, id)| id)
}

/// Looks for a better node than `best` among these, which have at least so many `neighbours` in their zone.
fn better(
    state: &State,
    class: &Class,
    nodes: impl Iterator<Item = NodeId>,
    neighbours: i64,
    best: &mut Option<(Score, NodeId)>,
) {
    // Wishes and pods elsewhere can make a node better than its outline says; without them, what is no better at best is not looked at.
    let by_outline = class.facts.preferred.is_empty() && !class.links.can_pull();
    for id in nodes {
        let outline = &state.nodes.outlines[id.index()];
        if !outline.has_room(&class.facts.requests) {
            continue;
        }
        if by_outline
            && best.is_some_and(|(best, _)| best <= Score { neighbours, ..Score::at_best(outline, &class.facts) })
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

/// The first fitting node after the last one chosen, by name, around the ring.
pub fn next(state: &State, class: &Class, last: Option<&str>) -> Option<NodeId> {
    let all = &state.nodes.present;
    let start = last.map_or(0, |last| all.partition_point(|id| *state.nodes.slab[*id].name <= *last));
    let ring = all[start..].iter().chain(&all[..start]).copied();
    ring.into_iter().find(|id| fits(state, class, &state.nodes.slab[*id]))
}

/// Any fitting node.
pub fn any(state: &State, class: &Class, random: &mut dyn FnMut() -> u64) -> Option<NodeId> {
    let fitting: Vec<_> = state.nodes.iter().filter(|(_, n)| fits(state, class, n)).map(|(id, _)| id).collect();
    let number = random();
    let count = fitting.len() as u64;
    fitting.get((number.checked_rem(count)?) as usize).copied()
}

//! A naive reference implementation of the scheduling rules that scans all pods and nodes. Every decision in every test
//! is checked against it.

use crate::Scheduler;
use crate::choice;
use crate::class::{Eligible, PodClass, PodTerm, Strategy};
use crate::classes::Class;
use crate::fit;
use crate::ids::NodeId;
use crate::node::Node;
use crate::pins;
use crate::pods::PodState;
use crate::topology::labels_of;
use crate::topology_rules::Part;
use skiff_objects::requirement::Labels;
use std::collections::{BTreeMap, BTreeSet};

/// Panics if the choice breaks a rule, is not the best, or is missing although a node fits.
pub fn check(scheduler: &Scheduler, class: &Class, chosen: Option<NodeId>) {
    let state = &scheduler.state;
    let world = World::of(scheduler);
    let fitting: BTreeSet<_> = state
        .nodes
        .iter()
        .filter(|(_, node)| fit::check(node, &class.facts, |_| {}) && world.takes(node, &class.facts))
        .map(|(id, _)| id)
        .filter(|id| pins::pinned_node(state, class).is_none_or(|home| home == *id))
        .collect();

    assert_eq!(chosen.is_some(), !fitting.is_empty(), "somewhere is where it fits");
    if let Some(chosen) = chosen {
        assert!(fitting.contains(&chosen), "it does not fit on {}: {:?}", state.nodes.slab[chosen].name, class.facts);
    }

    if class.facts.strategy == Strategy::Best && pins::pinned_node(state, class).is_none() {
        let all =
            state.nodes.iter().filter_map(|(id, n)| Some((choice::evaluate(state, class, id, n, Part::All)?, id)));
        assert_eq!(chosen, all.min().map(|(_, id)| id), "the order finds the best of all nodes");
    }
}

struct Placed<'a> {
    node: &'a Node,
    facts: &'a PodClass,
    ending: bool,
}

struct World<'a> {
    scheduler: &'a Scheduler,
    placed: Vec<Placed<'a>>,
}

impl<'a> World<'a> {
    fn of(scheduler: &'a Scheduler) -> Self {
        let placed = scheduler.pods.iter().filter_map(|(_, pod)| {
            let (node, ending) = match pod.state {
                PodState::Waiting | PodState::Backoff(_) => return None,
                PodState::Assumed(node) | PodState::Reserved { node, .. } => (node, false),
                PodState::Bound { node, ending } => (node, ending),
            };
            let node = Some(&scheduler.state.nodes.slab[node]).filter(|n| n.facts.is_some())?;
            Some(Placed { node, facts: &scheduler.state.classes[pod.class].facts, ending })
        });
        World { scheduler, placed: placed.collect() }
    }

    fn selects(&self, term: &PodTerm, facts: &PodClass) -> bool {
        term.selects(facts, labels_of(&self.scheduler.state.namespaces, &facts.namespace))
    }

    fn takes(&self, node: &Node, facts: &PodClass) -> bool {
        self.is_near(node, facts) && self.is_apart(node, facts) && self.is_spread(node, facts)
    }

    fn is_near(&self, node: &Node, facts: &PodClass) -> bool {
        let all = |other: &PodClass| facts.near.iter().all(|t| self.selects(t, other));
        let anywhere =
            facts.near.iter().any(|t| self.placed.iter().any(|p| all(p.facts) && label(p.node, &t.key).is_some()));
        let first = !anywhere && all(facts);
        facts.near.iter().all(|term| {
            let Some(value) = label(node, &term.key) else { return false };
            first || self.placed.iter().any(|p| all(p.facts) && label(p.node, &term.key) == Some(value))
        })
    }

    fn is_apart(&self, node: &Node, facts: &PodClass) -> bool {
        let beside = |p: &Placed, key: &str| label(node, key).is_some() && label(node, key) == label(p.node, key);
        self.placed.iter().all(|p| {
            !facts.apart.iter().any(|t| beside(p, &t.key) && self.selects(t, p.facts))
                && !p.facts.apart.iter().any(|t| beside(p, &t.key) && self.selects(t, facts))
        })
    }

    fn is_spread(&self, node: &Node, facts: &PodClass) -> bool {
        facts.hard_spread.iter().all(|constraint| {
            let Some(value) = label(node, &constraint.key) else { return false };
            let seen = |other: &PodClass| constraint.selector.as_ref().is_some_and(|s| s.matches(&other.labels));
            let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
            for (_, node) in self.scheduler.state.nodes.iter().filter(|(_, n)| counts_for(&constraint.eligible, n)) {
                counts.entry(label(node, &constraint.key).unwrap()).or_default();
            }
            for p in self.placed.iter().filter(|p| !p.ending && counts_for(&constraint.eligible, p.node)) {
                if p.facts.namespace == facts.namespace && seen(p.facts) {
                    *counts.entry(label(p.node, &constraint.key).unwrap()).or_default() += 1;
                }
            }

            let missing = (counts.len() as i64) < constraint.min_domains;
            let fewest = if missing { 0 } else { counts.values().copied().min().unwrap_or(0) };
            counts.get(value).copied().unwrap_or(0) + i64::from(seen(facts)) - fewest <= constraint.max_skew
        })
    }
}

fn labels(node: &Node) -> &Labels {
    &node.facts.as_ref().unwrap().labels
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    labels(node).get(key).map(String::as_str)
}

fn counts_for(eligible: &Eligible, node: &Node) -> bool {
    let facts = node.facts.as_ref().unwrap();
    let taints = |t: &crate::class::Tolerations| {
        (!facts.cordoned || t.cordon) && facts.taints.iter().all(|x| x.effect == "PreferNoSchedule" || t.tolerate(x))
    };
    eligible.keys.iter().all(|k| labels(node).contains_key(k))
        && eligible.selection.as_ref().is_none_or(|s| s.matches(&node.name, labels(node)))
        && eligible.tolerations.as_ref().is_none_or(taints)
}

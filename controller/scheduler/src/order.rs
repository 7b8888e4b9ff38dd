//! Cached node ranking for each equivalence class (pods with identical scheduling constraints). The next pod takes the
//! top node, and only changed nodes are re-evaluated.
//!
//! Nodes with the same coarse topology (such as a zone) form a group with its own heap. Counts by coarse keys are equal
//! across a group, so they are added to each group's best node at decision time, and the heap holds the rest of the
//! score. Stale heap entries are dropped lazily when they reach the top.

use crate::choice::{evaluate, scan};
use crate::classes::Class;
use crate::ids::{ClassId, CounterId, DomainId, KeyId, NodeId};
use crate::score::Score;
use crate::state::State;
use crate::topology_rules::{Part, domains_of};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

/// Maximum cached rankings. Each takes about 400 kB at 5,000 nodes.
const ORDERS_MAX: usize = 128;

/// A ranking that is unused for this many decisions may be evicted.
const UNUSED_MAX: u64 = 4096;

/// A node's score and the version of that evaluation.
type Entry = Reverse<(Score, NodeId, u32)>;

/// The inputs of a ranking. If they change, it is rebuilt.
#[derive(Debug, Default, PartialEq)]
struct Basis {
    nodes: u64,
    keys: u64,
    links: u64,
    fine: Vec<i64>,
}

impl Basis {
    fn of(state: &State, class: &Class) -> Self {
        Basis {
            nodes: state.nodes.epoch,
            keys: state.topology.epoch,
            links: class.links.version,
            fine: state.topology.fine_signature(&class.links),
        }
    }
}

#[derive(Debug, Default)]
pub struct Order {
    basis: Basis,
    /// Read positions in the node changelog and in the changelogs of fine-grained counters.
    log_position: u64,
    counters: Vec<(CounterId, u64)>,
    keys: Vec<KeyId>,
    groups: Vec<BinaryHeap<Entry>>,
    by_domains: HashMap<Vec<Option<DomainId>>, usize>,
    /// The evaluation version per node. Only an entry with the latest version is valid.
    versions: Vec<u32>,
    entries: usize,
    last_used: u64,
}

impl Order {
    fn new(state: &State, class: &Class) -> Order {
        let mut order = Order {
            basis: Basis::of(state, class),
            log_position: state.log.end(),
            counters: state.topology.fine_counters(&class.links),
            keys: state.topology.coarse_keys(&class.links),
            versions: vec![0; state.nodes.slab.bound()],
            ..Order::default()
        };

        let mut lists: Vec<Vec<Entry>> = Vec::new();
        for (id, node) in state.nodes.iter() {
            if let Some(score) = evaluate(state, class, id, node, Part::Fine) {
                let group = order.group(domains_of(node, &order.keys));
                lists.resize_with(lists.len().max(group + 1), Vec::new);
                lists[group].push(Reverse((score, id, 0)));
            }
        }

        order.entries = lists.iter().map(Vec::len).sum();
        order.groups = lists.into_iter().map(BinaryHeap::from).collect();
        order
    }

    fn group(&mut self, domains: Vec<Option<DomainId>>) -> usize {
        let next = self.by_domains.len();
        *self.by_domains.entry(domains).or_insert(next)
    }

    /// Re-evaluates the nodes that changed.
    fn refresh(&mut self, state: &State, class: &Class) {
        let Some(changed) = self.changed_nodes(state, class) else {
            *self = Order { last_used: self.last_used, ..Order::new(state, class) };
            return;
        };

        for id in changed {
            self.reevaluate(state, class, id);
        }

        self.log_position = state.log.end();
        for (id, position) in self.counters.iter_mut() {
            *position = state.topology.counters[*id].log.end();
        }
    }

    /// The nodes to re-evaluate, or None if a rebuild is needed or cheaper.
    fn changed_nodes(&self, state: &State, class: &Class) -> Option<Vec<NodeId>> {
        let node_count = state.nodes.present.len();
        if self.basis != Basis::of(state, class) || self.entries > 2 * node_count + 64 {
            return None;
        }

        let mut changed: Vec<_> = state.log.since(self.log_position)?.map(|(id, _)| id).collect();
        for (counter, position) in &self.counters {
            changed.extend(state.topology.touched(*counter, *position)?);
        }
        changed.sort_unstable();
        changed.dedup();
        (changed.len() <= node_count.max(64)).then_some(changed)
    }

    fn reevaluate(&mut self, state: &State, class: &Class, id: NodeId) {
        if self.versions.len() <= id.index() {
            self.versions.resize(id.index() + 1, 0);
        }
        self.versions[id.index()] += 1;

        // A removed node belongs to an earlier epoch.
        let Some(node) = state.nodes.slab.get(id).filter(|node| node.facts.is_some()) else { return };
        let Some(score) = evaluate(state, class, id, node, Part::Fine) else { return };
        let group = self.group(domains_of(node, &self.keys));
        self.groups.resize_with(self.groups.len().max(group + 1), BinaryHeap::new);
        self.groups[group].push(Reverse((score, id, self.versions[id.index()])));
        self.entries += 1;
    }

    /// The best node, identical to the result of a full scan.
    fn best(&mut self, state: &State, class: &Class) -> Option<NodeId> {
        self.refresh(state, class);

        let mut best = None;
        for group in &mut self.groups {
            while group.peek().is_some_and(|Reverse((_, id, version))| self.versions[id.index()] != *version) {
                group.pop();
                self.entries -= 1;
            }

            let Some(Reverse((score, id, _))) = group.peek() else { continue };
            let Ok(topology_score) = state.topology.read(&class.links, &state.nodes.slab[*id], Part::Coarse) else {
                continue;
            };
            let candidate = (score.plus(topology_score), *id);
            if best.is_none_or(|best| candidate < best) {
                best = Some(candidate);
            }
        }
        best.map(|(_, id)| id)
    }
}

/// The rankings of recently used classes.
#[derive(Debug, Default)]
pub struct Orders {
    by_class: HashMap<ClassId, Order>,
    clock: u64,
}

impl Orders {
    /// The best node for a class. `has_more` means that more of its pods are pending, so building a ranking pays off.
    pub fn best(&mut self, state: &State, class: &Class, has_more: bool) -> Option<NodeId> {
        self.clock += 1;
        // Remove it while in use, so that a panic leaves no half-updated ranking.
        let mut order = match self.by_class.remove(&class.id) {
            Some(order) => order,
            None if has_more && self.try_reserve_slot() => Order::new(state, class),
            None => return scan(state, class),
        };

        let best = order.best(state, class);
        order.last_used = self.clock;
        self.by_class.insert(class.id, order);
        best
    }

    /// Evicts a ranking if needed and possible. Recently used ones stay, to avoid thrashing when more classes alternate
    /// than there are slots.
    fn try_reserve_slot(&mut self) -> bool {
        if self.by_class.len() < ORDERS_MAX {
            return true;
        }
        let oldest =
            self.by_class.iter().min_by_key(|(_, order)| order.last_used).map(|(id, order)| (*id, order.last_used));
        let Some((id, _)) = oldest.filter(|(_, last_used)| self.clock - last_used > UNUSED_MAX) else { return false };
        self.by_class.remove(&id);
        true
    }

    pub fn forget(&mut self, class: ClassId) {
        self.by_class.remove(&class);
    }
}

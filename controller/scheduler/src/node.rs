//! The scheduler's node table, with the resources that pods use on each node, updated incrementally.

use crate::amounts::{Amounts, CPU, FIRST, MEMORY, Sums};
use crate::class::HostPort;
use crate::facts::NodeFacts;
use crate::ids::{ClassId, DomainId, IdMap, KeyId, NodeId, Slab};
use crate::images::Sketch;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The number of a class's pods on a node, and how many of them are terminating.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PodCount {
    pub pods: u32,
    pub ending: u32,
}

/// A node name that has a Node object or pods. Pods can outlive their Node.
#[derive(Debug)]
pub struct Node {
    pub name: Arc<str>,
    /// Its index in name order.
    pub rank: u32,
    /// The node has no taints and is not cordoned.
    pub is_unrestricted: bool,
    pub allocatable: Amounts,
    pub pods_max: i64,
    pub images: Sketch,
    pub requested: Sums,
    pub pods: u32,
    /// Its domains for the topology keys in use.
    pub values: Vec<(KeyId, DomainId)>,
    /// None if the Node does not exist.
    pub facts: Option<Arc<NodeFacts>>,
    pub ports: BTreeMap<HostPort, u32>,
    /// Pod counts of CSI volumes, by driver and claim.
    pub volumes: BTreeMap<(String, skiff_view::Key), u32>,
    pub pods_by_class: IdMap<ClassId, PodCount>,
}

impl Node {
    pub fn value(&self, key: KeyId) -> Option<DomainId> {
        self.values.iter().find(|(other, _)| *other == key).map(|(_, domain)| *domain)
    }
}

/// A compact summary of a node for full scans. With thousands of nodes, memory access dominates the cost.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outline {
    /// Unrequested amounts of the fixed-slot resources. Negative if pods bypassed the scheduler.
    pub free: [i64; FIRST.len()],
    /// Requested and allocatable CPU and memory.
    requested: [f64; 2],
    allocatable: [f64; 2],
    pub pods: u32,
    /// 0 if the Node does not exist.
    pub pods_max: i64,
    pub rank: u32,
    pub images: Sketch,
}

impl Outline {
    fn of(node: &Node) -> Self {
        let saturate = |amount: i128| i64::try_from(amount).unwrap_or(if amount < 0 { i64::MIN } else { i64::MAX });
        let indexes: [usize; FIRST.len()] = std::array::from_fn(|i| i);
        Outline {
            free: indexes.map(|i| saturate(i128::from(node.allocatable.first[i]) - node.requested.first[i])),
            requested: [CPU, MEMORY].map(|i| node.requested.first[i] as f64),
            allocatable: [CPU, MEMORY].map(|i| node.allocatable.first[i].max(1) as f64),
            pods: node.pods,
            pods_max: node.pods_max,
            rank: node.rank,
            images: node.images,
        }
    }

    /// A quick capacity check of the fixed-slot resources. If it fails, so does [`crate::fit::check`].
    pub fn has_capacity(&self, requests: &Amounts) -> bool {
        let has_enough =
            requests.first.iter().zip(self.free).all(|(requested, free)| *requested <= free || *requested <= 0);
        has_enough && i64::from(self.pods) < self.pods_max
    }

    /// The higher of CPU and memory utilization with these requests added, in thousandths.
    pub fn load(&self, requests: &Amounts) -> i64 {
        // Exact up to 2^53, and deterministic beyond that.
        let share = |i: usize| (self.requested[i] + requests.first[i] as f64) * 1000.0 / self.allocatable[i];
        share(CPU).max(share(MEMORY)) as i64
    }
}

#[derive(Debug, Default)]
pub struct Nodes {
    pub slab: Slab<NodeId, Node>,
    /// Indexed by node ID.
    pub outlines: Vec<Outline>,
    by_name: HashMap<Arc<str>, NodeId>,
    /// Existing nodes, sorted by name.
    pub present: Vec<NodeId>,
    /// Incremented when `present` changes, which changes ranks.
    pub epoch: u64,
}

impl Nodes {
    pub fn find(&self, name: &str) -> Option<NodeId> {
        self.by_name.get(name).copied()
    }

    pub fn find_or_insert(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.find(name) {
            return id;
        }

        let name: Arc<str> = name.into();
        let id = self.slab.insert(Node {
            name: name.clone(),
            rank: 0,
            is_unrestricted: false,
            allocatable: Amounts::default(),
            pods_max: 0,
            images: Sketch::default(),
            requested: Sums::default(),
            pods: 0,
            values: Vec::new(),
            facts: None,
            ports: BTreeMap::new(),
            volumes: BTreeMap::new(),
            pods_by_class: IdMap::default(),
        });

        self.by_name.insert(name, id);
        id
    }

    /// Existing nodes, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.present.iter().map(|id| (*id, &self.slab[*id]))
    }

    /// Sets or clears a node's facts. The caller updates topology counts.
    pub fn set(&mut self, id: NodeId, facts: Option<Arc<NodeFacts>>) {
        let node = &mut self.slab[id];
        let was_present = node.facts.is_some();
        let is_present = facts.is_some();

        node.is_unrestricted = facts
            .as_ref()
            .is_some_and(|facts| facts.taints.is_empty() && facts.shortages.is_empty() && !facts.cordoned);
        node.allocatable = facts.as_ref().map(|facts| facts.allocatable.clone()).unwrap_or_default();
        node.pods_max = facts.as_ref().map_or(0, |facts| facts.pods_max);
        node.images = facts.as_ref().map(|facts| facts.images.sketch()).unwrap_or_default();
        node.facts = facts;
        if !is_present {
            node.rank = 0;
        }

        self.outline(id);
        if was_present == is_present {
            return;
        }

        let name = self.slab[id].name.clone();
        let position = self.present.partition_point(|other| self.slab[*other].name < name);
        if is_present {
            self.present.insert(position, id);
        } else {
            self.present.remove(position);
        }

        for (rank, id) in self.present.iter().enumerate().skip(position) {
            self.slab[*id].rank = rank as u32;
            self.outlines[id.index()].rank = rank as u32;
        }
        self.epoch += 1;
    }

    /// Recomputes a node's outline after it or its pods changed.
    pub fn outline(&mut self, id: NodeId) {
        if self.outlines.len() <= id.index() {
            self.outlines.resize(id.index() + 1, Outline::default());
        }
        self.outlines[id.index()] = Outline::of(&self.slab[id]);
    }

    /// Removes an entry that has neither a Node nor pods.
    pub fn remove_if_unused(&mut self, id: NodeId) {
        let node = &self.slab[id];
        if node.facts.is_none() && node.pods_by_class.is_empty() {
            self.by_name.remove(&node.name);
            self.slab.remove(id);
            self.outlines[id.index()] = Outline::default();
        }
    }
}

//! The nodes, and what the pods on them take: a dense table, kept up to date as pods come and go.

use crate::amounts::{Amounts, CPU, FIRST, MEMORY, Sums};
use crate::class::HostPort;
use crate::facts::NodeFacts;
use crate::ids::{ClassId, DomainId, IdMap, KeyId, NodeId, Slab};
use crate::images::Sketch;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// How many pods of a class are on a node, and how many of those are ending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Here {
    pub pods: u32,
    pub ending: u32,
}

/// A name under which pods are, whether or not there is a node of that name now: pods outlive their node's object.
#[derive(Debug)]
pub struct Node {
    pub name: Arc<str>,
    /// Its place among all nodes by name.
    pub rank: u32,
    /// Nothing refuses pods here but labels and room.
    pub plain: bool,
    pub allocatable: Amounts,
    pub pods_max: i64,
    pub images: Sketch,
    pub requested: Sums,
    pub pods: u32,
    /// The values of its labels for the topology keys that somebody counts by.
    pub values: Vec<(KeyId, DomainId)>,
    /// None while there is no such node.
    pub facts: Option<Arc<NodeFacts>>,
    pub ports: BTreeMap<HostPort, u32>,
    /// Volumes of CSI drivers, by driver and claim: how many pods have each.
    pub volumes: BTreeMap<(String, skiff_view::Key), u32>,
    pub here: IdMap<ClassId, Here>,
}

impl Node {
    pub fn value(&self, key: KeyId) -> Option<DomainId> {
        self.values.iter().find(|(k, _)| *k == key).map(|(_, v)| *v)
    }
}

/// What a look at all nodes needs of most of them, close together in memory: with thousands of nodes, fetching the rest is most of the work.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outline {
    /// Of the resources with a place of their own, what is not requested yet; negative where pods came that nobody asked about.
    pub free: [i64; FIRST.len()],
    /// Of CPU and memory, what is requested and what there is.
    taken: [f64; 2],
    has: [f64; 2],
    pub pods: u32,
    /// 0 where the node is not there.
    pub pods_max: i64,
    pub rank: u32,
    pub images: Sketch,
}

impl Outline {
    fn of(node: &Node) -> Self {
        let narrow = |n: i128| i64::try_from(n).unwrap_or(if n < 0 { i64::MIN } else { i64::MAX });
        let all: [usize; FIRST.len()] = std::array::from_fn(|i| i);
        Outline {
            free: all.map(|i| narrow(i128::from(node.allocatable.first[i]) - node.requested.first[i])),
            taken: [CPU, MEMORY].map(|i| node.requested.first[i] as f64),
            has: [CPU, MEMORY].map(|i| node.allocatable.first[i].max(1) as f64),
            pods: node.pods,
            pods_max: node.pods_max,
            rank: node.rank,
            images: node.images,
        }
    }

    /// Whether there is room for what has a place of its own: a node that says no here is refused by [`crate::fit::check`] as well.
    pub fn has_room(&self, requests: &Amounts) -> bool {
        let enough = requests.first.iter().zip(self.free).all(|(asked, free)| *asked <= free || *asked <= 0);
        enough && i64::from(self.pods) < self.pods_max
    }

    /// The larger share of CPU or memory that would be taken with these requests, in thousandths.
    pub fn load(&self, requests: &Amounts) -> i64 {
        // Exact up to 2^53, and the same everywhere beyond it.
        let share = |i: usize| (self.taken[i] + requests.first[i] as f64) * 1000.0 / self.has[i];
        share(CPU).max(share(MEMORY)) as i64
    }
}

#[derive(Debug, Default)]
pub struct Nodes {
    pub slab: Slab<NodeId, Node>,
    /// By the nodes' numbers.
    pub outlines: Vec<Outline>,
    by_name: HashMap<Arc<str>, NodeId>,
    /// Those that are there, in order of name.
    pub present: Vec<NodeId>,
    /// Rises when `present` changes, so that ranks are others.
    pub epoch: u64,
}

impl Nodes {
    pub fn find(&self, name: &str) -> Option<NodeId> {
        self.by_name.get(name).copied()
    }

    pub fn name_or_new(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.find(name) {
            return id;
        }
        let name: Arc<str> = name.into();
        let id = self.slab.insert(Node {
            name: name.clone(),
            rank: 0,
            plain: false,
            allocatable: Amounts::default(),
            pods_max: 0,
            images: Sketch::default(),
            requested: Sums::default(),
            pods: 0,
            values: Vec::new(),
            facts: None,
            ports: BTreeMap::new(),
            volumes: BTreeMap::new(),
            here: IdMap::default(),
        });
        self.by_name.insert(name, id);
        id
    }

    /// The nodes that are there, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.present.iter().map(|id| (*id, &self.slab[*id]))
    }

    /// Gives a node its facts, or takes them away. Counts by topology are the caller's.
    pub fn set(&mut self, id: NodeId, facts: Option<Arc<NodeFacts>>) {
        let node = &mut self.slab[id];
        let (was, is) = (node.facts.is_some(), facts.is_some());
        node.plain = facts.as_ref().is_some_and(|f| f.taints.is_empty() && !f.cordoned);
        node.allocatable = facts.as_ref().map(|f| f.allocatable.clone()).unwrap_or_default();
        node.pods_max = facts.as_ref().map_or(0, |f| f.pods_max);
        node.images = facts.as_ref().map(|f| f.images.sketch()).unwrap_or_default();
        node.facts = facts;
        if !is {
            node.rank = 0;
        }
        self.outline(id);
        if was == is {
            return;
        }
        let name = self.slab[id].name.clone();
        let at = self.present.partition_point(|other| self.slab[*other].name < name);
        if is {
            self.present.insert(at, id);
        } else {
            self.present.remove(at);
        }
        for (rank, id) in self.present.iter().enumerate().skip(at) {
            self.slab[*id].rank = rank as u32;
            self.outlines[id.index()].rank = rank as u32;
        }
        self.epoch += 1;
    }

    /// Draws a node's outline again, after it or its pods changed.
    pub fn outline(&mut self, id: NodeId) {
        if self.outlines.len() <= id.index() {
            self.outlines.resize(id.index() + 1, Outline::default());
        }
        self.outlines[id.index()] = Outline::of(&self.slab[id]);
    }

    /// Forgets a name that has neither a node nor pods.
    pub fn tidy(&mut self, id: NodeId) {
        let node = &self.slab[id];
        if node.facts.is_none() && node.here.is_empty() {
            self.by_name.remove(&node.name);
            self.slab.remove(id);
            self.outlines[id.index()] = Outline::default();
        }
    }
}

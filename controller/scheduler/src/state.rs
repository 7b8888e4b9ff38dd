//! What the scheduler knows: nodes, the pods on them, and the counts that follow from both. It is changed by one pod or one node at a time and never built
//! anew; a test holds it against a state that was.

use crate::changelog::{Changelog, Event};
use crate::class::PodClass;
use crate::classes::{Class, Owner};
use crate::facts::NodeFacts;
use crate::ids::{ClassId, Id, IdMap, IdSet, NodeId, OwnerId, Slab};
use crate::links::Links;
use crate::node::{Here, Nodes};
use crate::topology::{Topology, labels_of};
use skiff_api::requirement::Labels;
use skiff_view::Key;
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct State {
    pub nodes: Nodes,
    pub classes: Slab<ClassId, Class>,
    by_facts: HashMap<Arc<PodClass>, ClassId>,
    pub owners: Slab<OwnerId, Owner>,
    by_uid: HashMap<Box<str>, OwnerId>,
    pub topology: Topology,
    pub namespaces: HashMap<String, Labels>,
    /// Of claims whose volume is still to come: where pods with them are, and how many.
    homes: HashMap<Key, IdMap<NodeId, u32>>,
    /// Claims that one pod alone may have, and that one has: how many have them.
    taken: HashMap<Key, u32>,
    /// What happened at nodes.
    pub log: Changelog<(NodeId, Event)>,
}

impl State {
    /// The class of a pod, which is now one of its members.
    pub fn join(&mut self, facts: PodClass) -> ClassId {
        if let Some(id) = self.by_facts.get(&facts) {
            self.classes[*id].members += 1;
            return *id;
        }
        let facts = Arc::new(facts);
        let owner = facts.owner.as_ref().map(|uid| self.owner(uid));
        let class = Class {
            id: Id::new(0),
            facts: facts.clone(),
            owner,
            members: 1,
            on: IdSet::default(),
            links: Links::default(),
        };
        let id = self.classes.insert(class);
        self.classes[id].id = id;
        self.by_facts.insert(facts, id);
        self.topology.class_comes(&mut self.nodes, &mut self.classes, &self.namespaces, id);
        id
    }

    fn owner(&mut self, uid: &str) -> OwnerId {
        let id = match self.by_uid.get(uid) {
            Some(id) => *id,
            None => {
                let id = self.owners.insert(Owner { uid: uid.into(), classes: 0, pods: IdMap::default() });
                self.by_uid.insert(uid.into(), id);
                id
            }
        };
        self.owners[id].classes += 1;
        id
    }

    /// A pod leaves its class. True where it was the last, and the class is no more.
    pub fn part(&mut self, id: ClassId) -> bool {
        let class = &mut self.classes[id];
        class.members -= 1;
        if class.members > 0 {
            return false;
        }
        let Some(class) = self.classes.remove(id) else { return true };
        self.by_facts.remove(&class.facts);
        if !class.facts.apart.is_empty() {
            // Whom the last of them kept away is kept away no longer, and nobody may be left who knows whom.
            self.log.push_everything();
        }
        self.topology.class_goes(&mut self.nodes, &mut self.classes, &class);
        if let Some(owner) = class.owner {
            self.owners[owner].classes -= 1;
            if self.owners[owner].classes == 0
                && let Some(gone) = self.owners.remove(owner)
            {
                self.by_uid.remove(&gone.uid);
            }
        }
        true
    }

    /// A pod of a class takes its room on a node.
    pub fn put(&mut self, class: ClassId, node: NodeId, ending: bool) {
        self.count(class, node, Here { pods: 1, ending: u32::from(ending) }, true);
        self.note(node, Event::Taken);
    }

    /// A pod of a class gives its room back. The caller tidies the node.
    pub fn take_off(&mut self, class: ClassId, node: NodeId, ending: bool) {
        self.count(class, node, Here { pods: 1, ending: u32::from(ending) }, false);
        self.note(node, Event::Freed);
    }

    /// Counts pods of a class on a node, or no longer; nobody is told.
    pub fn count(&mut self, class_id: ClassId, node_id: NodeId, pods: Here, came: bool) {
        let class = &mut self.classes[class_id];
        let node = &mut self.nodes.slab[node_id];
        let plus = |n: &mut u32, by: u32| *n = if came { *n + by } else { *n - by };
        node.requested.add(&class.facts.requests, if came { 1 } else { -1 });
        plus(&mut node.pods, pods.pods);
        for port in &class.facts.ports {
            let taken = node.ports.entry(port.clone()).or_default();
            plus(taken, 1);
            if *taken == 0 {
                node.ports.remove(port);
            }
        }
        for volume in &class.facts.storage.driven {
            plus(node.volumes.entry(volume.clone()).or_default(), 1);
            node.volumes.retain(|_, pods| *pods > 0);
        }
        let here = node.here.entry(class_id).or_default();
        plus(&mut here.pods, pods.pods);
        plus(&mut here.ending, pods.ending);
        if here.pods == 0 {
            node.here.remove(&class_id);
            class.on.remove(&node_id);
        } else if came {
            class.on.insert(node_id);
        }
        for claim in &class.facts.storage.open {
            let home = self.homes.entry(claim.clone()).or_default();
            plus(home.entry(node_id).or_default(), pods.pods);
            home.retain(|_, pods| *pods > 0);
            if home.is_empty() {
                self.homes.remove(claim);
            }
        }
        for claim in &class.facts.storage.sole {
            let having = self.taken.entry(claim.clone()).or_default();
            plus(having, pods.pods);
            if *having == 0 {
                self.taken.remove(claim);
            }
        }
        if let Some(owner) = class.owner {
            let siblings = self.owners[owner].pods.entry(node_id).or_default();
            plus(siblings, pods.pods);
            if *siblings == 0 {
                self.owners[owner].pods.remove(&node_id);
            }
        }
        self.nodes.outline(node_id);
        let node = &self.nodes.slab[node_id];
        if node.facts.is_some() {
            self.topology.pods(&class.links, node, pods, came);
        }
    }

    fn note(&mut self, node: NodeId, event: Event) {
        let keep = keep(&self.nodes);
        self.log.push((node, event), keep);
    }

    /// A node came, changed, or went (None).
    pub fn set_node(&mut self, name: &str, facts: Option<NodeFacts>) {
        let Some(id) = self.nodes.find(name).or_else(|| facts.as_ref().map(|_| self.nodes.name_or_new(name))) else {
            return;
        };
        let old = self.nodes.slab[id].facts.clone();
        if old.as_deref() == facts.as_ref() {
            return;
        }
        // Counts by topology depend on labels and taints; amounts alone change none of them.
        let counts_alike = old.as_ref().zip(facts.as_ref()).is_some_and(|(old, new)| {
            old.labels == new.labels && old.taints == new.taints && old.cordoned == new.cordoned
        });
        if old.is_some() && !counts_alike {
            self.topology.node_goes(&mut self.nodes, &self.classes, id);
        }
        let comes = facts.is_some() && !counts_alike;
        // Its pods are counted elsewhere from now on, which concerns the nodes beside it.
        if !counts_alike && !self.nodes.slab[id].here.is_empty() {
            self.log.push_everything();
        }
        self.nodes.set(id, facts.map(Arc::new));
        if comes {
            self.topology.node_comes(&mut self.nodes, &self.classes, id);
        }
        self.note(id, Event::Freed);
        self.nodes.tidy(id);
    }

    /// A namespace came, changed its labels, or went (None).
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        if labels.as_ref() == self.namespaces.get(name) {
            return;
        }
        let alike = labels_of(&self.namespaces, name) == labels.as_ref().unwrap_or(&Labels::new());
        match labels {
            Some(labels) => drop(self.namespaces.insert(name.to_owned(), labels)),
            None => drop(self.namespaces.remove(name)),
        }
        if alike {
            return;
        }
        let labels = labels_of(&self.namespaces, name);
        for (_, class) in self.classes.iter_mut().filter(|(_, c)| *c.facts.namespace == *name) {
            self.topology.class_means_other(&self.nodes, class, labels);
        }
        self.log.push_everything();
    }

    /// The only node for pods of the class: where others are that share a claim with them whose volume is still to come.
    pub fn home(&self, class: &Class) -> Option<NodeId> {
        let open = class.facts.storage.open.iter().filter(|_| !skiff_api::bug!("open_claims_not_shared"));
        let mut homes = open.filter_map(|claim| self.homes.get(claim));
        homes.find_map(|home| home.keys().min().copied())
    }

    /// Whether another pod has a claim of the class that is for one pod alone.
    pub fn is_taken(&self, class: &Class) -> bool {
        class.facts.storage.sole.iter().any(|claim| self.taken.contains_key(claim))
    }

    /// Pods of the same owner as the class's on a node.
    pub fn siblings(&self, class: &Class, node: NodeId) -> u32 {
        class.owner.and_then(|o| self.owners[o].pods.get(&node)).copied().unwrap_or(0)
    }
}

/// To read more changes than there are nodes is more work than to look at every node.
fn keep(nodes: &Nodes) -> usize {
    nodes.present.len().max(64)
}

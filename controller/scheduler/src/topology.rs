//! Registry of the per-domain pod counters for affinity and topology spread, updated as nodes and pods change.
//! [`crate::topology_rules`] reads them.
//!
//! A counter is created when the first class needs its query and dropped with the last. A topology key with few values
//! (zones, regions) is *coarse*: a changed count affects much of the cluster, so it is read at each decision, once per
//! value. Any other key (hostnames, racks) is *fine*: a changed count affects few nodes, which are then re-evaluated.

use crate::class::{PodClass, Spread};
use crate::classes::Class;
use crate::counter::{Counted, Counter, CounterQuery, carried};
use crate::directory::Directory;
use crate::ids::{ClassId, CounterId, DomainId, KeyId, NodeId, Slab};
use crate::links::{HardSpread, Links};
use crate::node::{Node, Nodes, PodCount};
use skiff_objects::requirement::Labels;
use std::collections::HashMap;
use std::sync::Arc;

/// Keys with more values than this are fine-grained. It is low in tests, so that small clusters have both kinds.
const COARSE_MAX: usize = if cfg!(test) { 2 } else { 32 };
/// The length of a counter's log of changed domains.
const DOMAIN_LOG_LEN: usize = 256;
/// A node label that is used as a topology key.
#[derive(Debug)]
pub struct TopologyKey {
    name: String,
    /// The number of counters that use it.
    users: u32,
    pub domains: Slab<DomainId, Domain>,
    by_value: HashMap<String, DomainId>,
}

impl TopologyKey {
    pub fn is_coarse(&self) -> bool {
        self.domains.len() <= COARSE_MAX
    }
}

/// The nodes that have one value of the label.
#[derive(Debug)]
pub struct Domain {
    pub value: String,
    pub nodes: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub struct Topology {
    pub keys: Slab<KeyId, TopologyKey>,
    by_name: HashMap<String, KeyId>,
    pub counters: Slab<CounterId, Counter>,
    by_query: HashMap<Arc<CounterQuery>, CounterId>,
    directory: Directory,
    /// Incremented when a key switches between fine and coarse.
    pub epoch: u64,
}

static NO_LABELS: Labels = Labels::new();

/// The labels of a namespace, empty if it is unknown.
pub fn labels_of<'a>(namespaces: &'a HashMap<String, Labels>, namespace: &str) -> &'a Labels {
    namespaces.get(namespace).unwrap_or(&NO_LABELS)
}

impl Topology {
    // --- nodes

    /// Records a node's domains and counts the node and its pods. Its labels must not change until
    /// [`Topology::remove_node`].
    pub fn add_node(&mut self, nodes: &mut Nodes, classes: &Slab<ClassId, Class>, id: NodeId) {
        let keys: Vec<_> = self.keys.iter().map(|(key, _)| key).collect();
        for key in keys {
            self.add_to_domain(nodes, key, id);
        }
        let node = &nodes.slab[id];
        for (_, counter) in self.counters.iter_mut() {
            counter.node(node, true);
        }
        self.count_node_pods(node, classes, true);
    }

    /// Undoes [`Topology::add_node`].
    pub fn remove_node(&mut self, nodes: &mut Nodes, classes: &Slab<ClassId, Class>, id: NodeId) {
        let node = &nodes.slab[id];
        self.count_node_pods(node, classes, false);
        for (_, counter) in self.counters.iter_mut() {
            counter.node(node, false);
        }
        let values = std::mem::take(&mut nodes.slab[id].values);
        for (key, domain) in values {
            self.remove_from_domain(key, domain, id);
        }
    }

    fn count_node_pods(&mut self, node: &Node, classes: &Slab<ClassId, Class>, is_added: bool) {
        for (class, pods) in &node.pods_by_class {
            for counter in &classes[*class].links.counted_by {
                self.counters[*counter].pods(node, *pods, is_added);
            }
        }
    }

    fn add_to_domain(&mut self, nodes: &mut Nodes, id: KeyId, node: NodeId) {
        let key = &mut self.keys[id];
        let facts = nodes.slab[node].facts.as_ref();
        let Some(value) = facts.and_then(|facts| facts.labels.get(&key.name)) else { return };

        let was_coarse = key.is_coarse();
        let domain = match key.by_value.get(value) {
            Some(domain) => *domain,
            None => {
                let domain = key.domains.insert(Domain { value: value.clone(), nodes: Vec::new() });
                key.by_value.insert(value.clone(), domain);
                domain
            }
        };

        key.domains[domain].nodes.push(node);
        self.epoch += u64::from(was_coarse != key.is_coarse());
        nodes.slab[node].values.push((id, domain));
    }

    fn remove_from_domain(&mut self, id: KeyId, domain: DomainId, node: NodeId) {
        let key = &mut self.keys[id];
        let was_coarse = key.is_coarse();
        key.domains[domain].nodes.retain(|member| *member != node);
        if key.domains[domain].nodes.is_empty() {
            key.by_value.remove(&key.domains[domain].value);
            key.domains.remove(domain);
        }
        self.epoch += u64::from(was_coarse != key.is_coarse());
    }

    // --- pods

    /// Adds or removes pods of a class on an existing node.
    pub fn pods(&mut self, links: &Links, node: &Node, pods: PodCount, is_added: bool) {
        for id in &links.counted_by {
            let counter = &mut self.counters[*id];
            let is_changed = counter.pods(node, pods, is_added);
            if is_changed
                && !self.keys[counter.key].is_coarse()
                && let Some(domain) = node.value(counter.key)
            {
                counter.log.push(domain, DOMAIN_LOG_LEN);
            }
        }
    }

    // --- classes

    /// Links a new class, which has no placed pods yet, and registers its queries.
    pub fn add_class(
        &mut self,
        nodes: &mut Nodes,
        classes: &mut Slab<ClassId, Class>,
        namespaces: &HashMap<String, Labels>,
        id: ClassId,
    ) {
        let facts = classes[id].facts.clone();
        let labels = labels_of(namespaces, &facts.namespace);

        self.directory.add_class(id, &facts);
        for counter in self.directory.counters(&facts) {
            classes[id].links.link(counter, &self.counters[counter].query, &facts, labels);
        }

        let mut own_links = Links::default();
        for term in facts.near.iter() {
            let counted = Counted::Selected(facts.near.clone());
            own_links.near.push(self.acquire_counter(nodes, classes, namespaces, &term.key, counted));
        }
        for term in &facts.apart {
            let counted = Counted::Selected([term.clone()].into());
            own_links.apart.push(self.acquire_counter(nodes, classes, namespaces, &term.key, counted));
        }

        for (weight, term) in &facts.preferred_affinity {
            let counter =
                self.acquire_counter(nodes, classes, namespaces, &term.key, Counted::Selected([term.clone()].into()));
            own_links.preferred_affinity.push((*weight, counter));
        }
        for (term, role) in carried(&facts) {
            let counter =
                self.acquire_counter(nodes, classes, namespaces, &term.key, Counted::Carriers(term.clone(), role));
            classes[id].links.carry(counter);
        }

        let counted = |spread: &Spread| Counted::Spread {
            namespace: facts.namespace.clone(),
            selector: spread.selector.clone(),
            eligible: spread.eligible.clone(),
        };
        for spread in &facts.hard_spread {
            let counter = self.acquire_counter(nodes, classes, namespaces, &spread.key, counted(spread));
            let selects_itself = spread.selector.as_ref().is_some_and(|selector| selector.matches(&facts.labels));
            let Spread { max_skew, min_domains, .. } = *spread;
            own_links.hard.push(HardSpread { counter, max_skew, min_domains, itself: i64::from(selects_itself) });
        }
        for spread in &facts.soft_spread {
            own_links.soft.push(self.acquire_counter(nodes, classes, namespaces, &spread.key, counted(spread)));
        }
        if let Some(spread) = &facts.siblings {
            own_links.siblings = Some(self.acquire_counter(nodes, classes, namespaces, &spread.key, counted(spread)));
        }

        let links = &mut classes[id].links;
        let Links { near, apart, hard, soft, siblings, preferred_affinity, .. } = own_links;
        let matches_own_affinity = selects_itself(&facts, labels);
        *links = Links {
            near,
            matches_own_affinity,
            apart,
            hard,
            soft,
            siblings,
            preferred_affinity,
            ..std::mem::take(links)
        };
    }

    /// Drops the counters that only this class used. The class has no pods left.
    pub fn remove_class(&mut self, nodes: &mut Nodes, classes: &mut Slab<ClassId, Class>, removed: &Class) {
        self.directory.remove_class(removed.id, &removed.facts);
        for id in removed.links.referenced() {
            let counter = &mut self.counters[id];
            counter.users -= 1;
            if counter.users > 0 {
                continue;
            }

            let Some(counter) = self.counters.remove(id) else { continue };
            for class in self.directory.classes(counter.address, classes) {
                classes[class].links.unlink(id);
            }
            self.directory.remove_counter(id, counter.address);
            self.by_query.remove(&counter.query);

            let key = &mut self.keys[counter.key];
            key.users -= 1;
            if key.users == 0 {
                let name = key.name.clone();
                self.keys.remove(counter.key);
                self.by_name.remove(&name);
                for (_, node) in nodes.slab.iter_mut() {
                    node.values.retain(|(key, _)| *key != counter.key);
                }
            }
        }
    }

    /// Relinks a class and recounts its pods after its namespace's labels changed.
    pub fn relink_class(&mut self, nodes: &Nodes, class: &mut Class, namespace: &Labels) {
        let facts = class.facts.clone();
        let mut new_links = Links { matches_own_affinity: selects_itself(&facts, namespace), ..class.links.unlinked() };
        for id in self.directory.counters(&facts) {
            new_links.link(id, &self.counters[id].query, &facts, namespace);
        }

        let old_links = std::mem::replace(&mut class.links, new_links);
        for (counters, is_added) in [(&old_links.counted_by, false), (&class.links.counted_by, true)] {
            for id in counters {
                for node in class.on.iter() {
                    self.count_class(*id, &nodes.slab[*node], class.id, is_added);
                }
            }
        }
    }

    fn count_class(&mut self, counter: CounterId, node: &Node, class: ClassId, is_added: bool) {
        if let Some(pods) = node.pods_by_class.get(&class) {
            self.counters[counter].pods(node, *pods, is_added);
        }
    }

    fn acquire_counter(
        &mut self,
        nodes: &mut Nodes,
        classes: &mut Slab<ClassId, Class>,
        namespaces: &HashMap<String, Labels>,
        key: &str,
        counted: Counted,
    ) -> CounterId {
        let query = CounterQuery { key: key.to_owned(), counted };
        if let Some(id) = self.by_query.get(&query) {
            self.counters[*id].users += 1;
            return *id;
        }

        let query = Arc::new(query);
        let key = self.key(nodes, key);
        let address = self.directory.address(&query);
        let mut counter = Counter::new(query.clone(), key, address);
        counter.users = 1;
        for (_, node) in nodes.iter() {
            counter.node(node, true);
        }

        let id = self.counters.insert(counter);
        self.by_query.insert(query.clone(), id);
        self.keys[key].users += 1;
        self.directory.add_counter(id, address);

        for class in self.directory.classes(address, classes) {
            let class = &mut classes[class];
            let facts = class.facts.clone();
            let is_affected = class.links.link(id, &query, &facts, labels_of(namespaces, &facts.namespace));
            if is_affected {
                class.links.version += 1;
            }
            if class.links.counted_by.last() == Some(&id) {
                for node in class.on.iter() {
                    self.count_class(id, &nodes.slab[*node], class.id, true);
                }
            }
        }
        id
    }

    fn key(&mut self, nodes: &mut Nodes, name: &str) -> KeyId {
        if let Some(id) = self.by_name.get(name) {
            return *id;
        }

        let key = TopologyKey { name: name.to_owned(), users: 0, domains: Slab::default(), by_value: HashMap::new() };
        let id = self.keys.insert(key);
        self.by_name.insert(name.to_owned(), id);
        for node in nodes.present.clone() {
            self.add_to_domain(nodes, id, node);
        }
        id
    }

    #[cfg(test)]
    pub fn key_of(&self, counter: &Counter) -> &Slab<DomainId, Domain> {
        &self.keys[counter.key].domains
    }
}

fn selects_itself(facts: &PodClass, namespace: &Labels) -> bool {
    facts.near.iter().all(|term| term.selects(facts, namespace))
}

//! A label index that matches equivalence classes (pods with identical constraints) to the pod counters of affinity and
//! spread selectors. Each is found by one label pair, so that thousands of groups that select only themselves are not
//! all matched against each other.
//!
//! Pairs are stored only as hashes. A collision costs one extra match that fails.

use crate::class::PodClass;
use crate::classes::Class;
use crate::counter::{Address, CounterQuery};
use crate::ids::{ClassId, CounterId, IdSet, Slab};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

fn address(key: &str, value: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug, Default)]
pub struct Directory {
    classes: HashMap<u64, IdSet<ClassId>>,
    counters: HashMap<Address, Vec<CounterId>>,
}

impl Directory {
    pub fn add_class(&mut self, id: ClassId, facts: &PodClass) {
        for (key, value) in &facts.labels {
            self.classes.entry(address(key, value)).or_default().insert(id);
        }
    }

    pub fn remove_class(&mut self, id: ClassId, facts: &PodClass) {
        for (key, value) in &facts.labels {
            let address = address(key, value);
            if let Some(classes) = self.classes.get_mut(&address) {
                classes.remove(&id);
                if classes.is_empty() {
                    self.classes.remove(&address);
                }
            }
        }
    }

    /// The index key for a query: its label pair with the fewest classes.
    pub fn address(&self, query: &CounterQuery) -> Address {
        let pairs = query.exact_pairs().into_iter().map(|(key, value)| address(key, value));
        pairs.min_by_key(|address| self.classes.get(address).map_or(0, IdSet::len))
    }

    pub fn add_counter(&mut self, id: CounterId, address: Address) {
        self.counters.entry(address).or_default().push(id);
    }

    pub fn remove_counter(&mut self, id: CounterId, address: Address) {
        if let Some(counters) = self.counters.get_mut(&address) {
            counters.retain(|counter| *counter != id);
            if counters.is_empty() {
                self.counters.remove(&address);
            }
        }
    }

    /// The classes that a counter at this address may match.
    pub fn classes(&self, counter_address: Address, classes: &Slab<ClassId, Class>) -> Vec<ClassId> {
        match counter_address {
            Some(address) => self.classes.get(&address).into_iter().flatten().copied().collect(),
            None => classes.iter().map(|(id, _)| id).collect(),
        }
    }

    /// The counters that may match a class.
    pub fn counters(&self, facts: &PodClass) -> Vec<CounterId> {
        let addresses = facts.labels.iter().map(|(key, value)| Some(address(key, value)));
        let mut counters: Vec<_> =
            addresses.chain([None]).filter_map(|address| self.counters.get(&address)).flatten().copied().collect();
        counters.sort();
        counters.dedup();
        counters
    }
}

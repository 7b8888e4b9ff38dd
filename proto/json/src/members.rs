//! String-keyed members in insertion order. Few are searched linearly, and many through a hash index.

use crate::name::Name;
use hashbrown::HashTable;
use std::hash::{BuildHasher as _, RandomState};

/// Up to this many members, comparing keys is faster than hashing one.
const LINEAR_MAX: usize = 32;

#[derive(Clone)]
pub(crate) struct Members<V> {
    list: Vec<(Name, V)>,
    index: Option<Box<Positions>>,
}

/// Positions in the list, by the hash of their key. The hash is keyed, because clients choose the keys.
#[derive(Clone, Default)]
struct Positions {
    table: HashTable<usize>,
    hasher: RandomState,
}

impl Positions {
    fn add<V>(&mut self, list: &[(Name, V)], at: usize) {
        let hash = |at: &usize| self.hasher.hash_one(list[*at].0.as_str());
        self.table.insert_unique(hash(&at), at, hash);
    }

    fn remove(&mut self, key: &str, at: usize) {
        if let Ok(entry) = self.table.find_entry(self.hasher.hash_one(key), |found| *found == at) {
            entry.remove();
        }
    }
}

impl<V> Members<V> {
    pub fn with_capacity(capacity: usize) -> Self {
        Members { list: Vec::with_capacity(capacity), index: None }
    }

    pub fn list(&self) -> &[(Name, V)] {
        &self.list
    }

    /// The caller must not change a key.
    pub fn list_mut(&mut self) -> &mut [(Name, V)] {
        &mut self.list
    }

    pub fn into_list(self) -> Vec<(Name, V)> {
        self.list
    }

    pub fn position(&self, key: &str) -> Option<usize> {
        match &self.index {
            None => self.list.iter().position(|(name, _)| **name == key),
            Some(index) => index.table.find(index.hasher.hash_one(key), |at| *self.list[*at].0 == key).copied(),
        }
    }

    /// Appends a member whose key is absent, and returns its position.
    pub fn push(&mut self, key: Name, value: V) -> usize {
        let at = self.list.len();
        self.list.push((key, value));
        match &mut self.index {
            Some(index) => index.add(&self.list, at),
            None if at < LINEAR_MAX => {}
            None => self.reindex(),
        }
        at
    }

    pub fn insert(&mut self, key: Name, value: V) -> Option<V> {
        if let Some(at) = self.position(&key) {
            return Some(std::mem::replace(&mut self.list[at].1, value));
        }
        self.push(key, value);
        None
    }

    /// Removes a member and keeps the order of the others.
    pub fn shift_remove(&mut self, at: usize) -> V {
        let (key, value) = self.list.remove(at);
        if let Some(index) = &mut self.index {
            index.remove(&key, at);
            if at < self.list.len() {
                for later in index.table.iter_mut() {
                    *later -= usize::from(*later > at);
                }
            }
        }
        value
    }

    /// Removes a member in constant time, by moving the last one into its place.
    pub fn swap_remove(&mut self, at: usize) -> V {
        let (key, value) = self.list.swap_remove(at);
        if let Some(index) = &mut self.index {
            index.remove(&key, at);
            if let Some((moved, _)) = self.list.get(at) {
                index.remove(moved, self.list.len());
                index.add(&self.list, at);
            }
        }
        value
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&String, &mut V) -> bool) {
        let before = self.list.len();
        self.list.retain_mut(|(key, value)| keep(key, value));
        if self.list.len() < before {
            self.reindex();
        }
    }

    pub fn sort_by_key<K: Ord>(&mut self, rank: impl Fn(&str) -> K) {
        self.list.sort_by_key(|(key, _)| rank(key));
        self.reindex();
    }

    fn reindex(&mut self) {
        self.index = (self.list.len() > LINEAR_MAX).then(|| {
            let mut index = Box::<Positions>::default();
            for at in 0..self.list.len() {
                index.add(&self.list, at);
            }
            index
        });
    }
}

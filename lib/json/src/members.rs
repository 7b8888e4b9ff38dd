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
    fn add<V>(&mut self, list: &[(Name, V)], position: usize) {
        let hash = |position: &usize| self.hasher.hash_one(list[*position].0.as_str());
        self.table.insert_unique(hash(&position), position, hash);
    }

    fn remove(&mut self, key: &str, position: usize) {
        if let Ok(entry) = self.table.find_entry(self.hasher.hash_one(key), |candidate| *candidate == position) {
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
            Some(index) => {
                index.table.find(index.hasher.hash_one(key), |position| *self.list[*position].0 == key).copied()
            }
        }
    }

    /// Appends a member whose key is absent, and returns its position.
    pub fn push(&mut self, key: Name, value: V) -> usize {
        let position = self.list.len();
        self.list.push((key, value));
        match &mut self.index {
            Some(index) => index.add(&self.list, position),
            None if position < LINEAR_MAX => {}
            None => self.reindex(),
        }
        position
    }

    pub fn insert(&mut self, key: Name, value: V) -> Option<V> {
        if let Some(position) = self.position(&key) {
            return Some(std::mem::replace(&mut self.list[position].1, value));
        }
        self.push(key, value);
        None
    }

    /// Removes a member and keeps the order of the others.
    pub fn shift_remove(&mut self, position: usize) -> V {
        let (key, value) = self.list.remove(position);
        if let Some(index) = &mut self.index {
            index.remove(&key, position);
            if position < self.list.len() {
                for other in index.table.iter_mut() {
                    *other -= usize::from(*other > position);
                }
            }
        }
        value
    }

    /// Removes a member in constant time, by moving the last one into its place.
    pub fn swap_remove(&mut self, position: usize) -> V {
        let (key, value) = self.list.swap_remove(position);
        if let Some(index) = &mut self.index {
            index.remove(&key, position);
            if let Some((moved, _)) = self.list.get(position) {
                index.remove(moved, self.list.len());
                index.add(&self.list, position);
            }
        }
        value
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&String, &mut V) -> bool) {
        let old_len = self.list.len();
        self.list.retain_mut(|(key, value)| keep(key, value));
        if self.list.len() < old_len {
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
            for position in 0..self.list.len() {
                index.add(&self.list, position);
            }
            index
        });
    }
}

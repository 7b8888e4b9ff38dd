//! Typed integer IDs for the scheduler's nodes, pods, pod equivalence classes and topology counters, which are small
//! and fast to compare. A [`Slab`] reuses an ID only after it is removed.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

/// Marker types, so that holders of an ID need not depend on the real type.
pub mod thing {
    pub enum Pod {}
    pub enum Class {}
    pub enum Owner {}
    pub enum Node {}
    pub enum TopologyKey {}
    pub enum Domain {}
    pub enum Counter {}
}

pub type PodId = Id<thing::Pod>;
pub type ClassId = Id<thing::Class>;
pub type OwnerId = Id<thing::Owner>;
pub type NodeId = Id<thing::Node>;
pub type KeyId = Id<thing::TopologyKey>;
pub type DomainId = Id<thing::Domain>;
pub type CounterId = Id<thing::Counter>;

/// The ID of a `T`: its index in a [`Slab`].
pub struct Id<T>(u32, PhantomData<fn() -> T>);

impl<T> Id<T> {
    pub fn new(index: u32) -> Self {
        Id(index, PhantomData)
    }

    pub fn index(self) -> usize {
        self.0 as usize
    }
}

// Implemented manually, because derives would put the same bounds on `T`.
impl<T> Clone for Id<T> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<T> Copy for Id<T> {}
impl<T> PartialEq for Id<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}
impl<T> Eq for Id<T> {}
impl<T> PartialOrd for Id<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl<T> Ord for Id<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.cmp(&other.0)
    }
}
impl<T> Hash for Id<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.0);
    }
}
impl<T> fmt::Debug for Id<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// Values indexed by ID. `K` is the ID type.
#[derive(Debug)]
pub struct Slab<K, T> {
    items: Vec<Option<T>>,
    free: Vec<u32>,
    key: PhantomData<fn() -> K>,
}

impl<K, T> Default for Slab<K, T> {
    fn default() -> Self {
        Slab { items: Vec::new(), free: Vec::new(), key: PhantomData }
    }
}

impl<N, T> Slab<Id<N>, T> {
    pub fn insert(&mut self, item: T) -> Id<N> {
        if let Some(index) = self.free.pop() {
            self.items[index as usize] = Some(item);
            return Id::new(index);
        }
        self.items.push(Some(item));
        Id::new((self.items.len() - 1) as u32)
    }

    pub fn remove(&mut self, id: Id<N>) -> Option<T> {
        let removed = self.items.get_mut(id.index())?.take();
        if removed.is_some() {
            self.free.push(id.0);
        }
        removed
    }

    pub fn get(&self, id: Id<N>) -> Option<&T> {
        self.items.get(id.index())?.as_ref()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Id<N>, &T)> {
        self.items.iter().enumerate().filter_map(|(index, item)| Some((Id::new(index as u32), item.as_ref()?)))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Id<N>, &mut T)> {
        self.items.iter_mut().enumerate().filter_map(|(index, item)| Some((Id::new(index as u32), item.as_mut()?)))
    }

    pub fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// One more than the largest ID ever allocated.
    pub fn bound(&self) -> usize {
        self.items.len()
    }
}

/// A stale ID is a bug in this crate. The panic fails only one decision.
impl<N, T> Index<Id<N>> for Slab<Id<N>, T> {
    type Output = T;
    fn index(&self, id: Id<N>) -> &T {
        self.items[id.index()].as_ref().expect("an id is held only while its slab entry exists")
    }
}

impl<N, T> IndexMut<Id<N>> for Slab<Id<N>, T> {
    fn index_mut(&mut self, id: Id<N>) -> &mut T {
        self.items[id.index()].as_mut().expect("an id is held only while its slab entry exists")
    }
}

/// A fast hasher for one small integer. IDs are assigned internally, so collisions cannot be forced.
#[derive(Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }
    fn write_u32(&mut self, value: u32) {
        let mixed = (self.0 ^ u64::from(value)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }
}

pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;
pub type IdSet<K> = HashSet<K, BuildHasherDefault<IdHasher>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_freed_ids() {
        let mut slab = Slab::<PodId, _>::default();
        let a = slab.insert("a");
        let b = slab.insert("b");

        assert_eq!((slab.remove(a), slab.remove(a), slab.len()), (Some("a"), None, 1));
        assert_eq!(slab.insert("c"), a);
        assert_eq!((slab[a], slab[b], slab.len(), slab.bound()), ("c", "b", 2, 2));
    }
}

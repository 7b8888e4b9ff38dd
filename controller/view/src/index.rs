//! An ordered multimap with copy-on-write structural sharing, used for the cluster cache's secondary indexes.

use equivalent::{Comparable, Equivalent};
use imbl::OrdSet;
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// Maps a string to any number of `V`.
#[derive(Clone, Debug)]
pub struct Index<V: Ord + Clone>(OrdSet<Entry<V>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry<V> {
    key: Arc<str>,
    value: V,
}

/// A search key that sorts before all entries of a string.
struct LowerBound<'a>(&'a str);

impl<V> Equivalent<Entry<V>> for LowerBound<'_> {
    fn equivalent(&self, _: &Entry<V>) -> bool {
        false
    }
}

impl<V> Comparable<Entry<V>> for LowerBound<'_> {
    fn compare(&self, entry: &Entry<V>) -> Ordering {
        self.0.cmp(&entry.key).then(Ordering::Less)
    }
}

impl<V: Ord + Clone> Default for Index<V> {
    fn default() -> Self {
        Index(OrdSet::new())
    }
}

impl<V: Ord + Clone> Index<V> {
    /// The values for a key, in order.
    pub fn find<'a>(&'a self, index_key: &str) -> impl Iterator<Item = &'a V> {
        self.entries(index_key).map(|entry| &entry.value)
    }

    fn entries<'a>(&'a self, index_key: &str) -> impl Iterator<Item = &'a Entry<V>> {
        let lower_bound = LowerBound(index_key);
        let range = self.0.range::<_, LowerBound<'_>>((Bound::Excluded(&lower_bound), Bound::Unbounded));
        range.take_while(move |entry| *entry.key == *index_key)
    }

    pub fn insert(&mut self, index_key: &str, value: V) {
        // Entries with the same key share one string.
        let interned = self.entries(index_key).next().map(|entry| entry.key.clone());
        self.0.insert(Entry { key: interned.unwrap_or_else(|| index_key.into()), value });
    }

    pub fn remove(&mut self, index_key: &str, value: &V) {
        self.0.remove(&Entry { key: index_key.into(), value: value.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_values_by_key() {
        let mut index = Index::default();
        for (key, value) in [("b", 2), ("a", 1), ("b", 1), ("c", 1), ("b", 2), ("", 5)] {
            index.insert(key, value);
        }

        let before = index.clone();
        index.remove("b", &2);
        index.remove("b", &7);
        index.remove("x", &1);
        let check = |index: &Index<i32>, key: &str, expected: &[i32]| {
            assert_eq!(index.find(key).copied().collect::<Vec<_>>(), expected, "{key:?}");
        };

        check(&before, "b", &[1, 2]);
        check(&index, "b", &[1]);
        check(&index, "a", &[1]);
        check(&index, "", &[5]);
        check(&index, "bb", &[]);
        check(&index, "x", &[]);
    }
}

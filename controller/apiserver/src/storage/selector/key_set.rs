//! An ordered set of object keys for the selector index, optimized for a single element. Most indexed values, such as
//! names, IPs and UIDs, belong to one object.

use super::interner::Symbol;
use std::collections::{BTreeSet, btree_set};
use std::ops::Bound;

#[derive(Debug)]
pub enum KeySet {
    One(Symbol),
    Many(BTreeSet<Symbol>),
}

impl Default for KeySet {
    fn default() -> KeySet {
        KeySet::none()
    }
}

impl KeySet {
    pub const fn none() -> KeySet {
        KeySet::Many(BTreeSet::new())
    }

    pub fn insert(&mut self, key: Symbol) {
        match self {
            KeySet::Many(keys) if keys.is_empty() => *self = KeySet::One(key),
            KeySet::Many(keys) => {
                keys.insert(key);
            }
            KeySet::One(single) if *single == key => {}
            KeySet::One(single) => *self = KeySet::Many(BTreeSet::from([single.clone(), key])),
        }
    }

    pub fn remove(&mut self, key: &str) {
        match self {
            KeySet::One(single) if **single == *key => *self = KeySet::none(),
            KeySet::One(_) => {}
            KeySet::Many(keys) => {
                keys.remove(key);
            }
        }
    }

    pub fn len(&self) -> usize {
        match self {
            KeySet::One(_) => 1,
            KeySet::Many(keys) => keys.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The keys from `from` on.
    pub fn since<'k>(&'k self, from: &'k str) -> impl Iterator<Item = &'k Symbol> {
        let range = |keys: &'k BTreeSet<Symbol>| -> btree_set::Range<'k, Symbol> {
            keys.range::<str, _>((Bound::Included(from), Bound::Unbounded))
        };
        let (single, many) = match self {
            KeySet::One(single) => (Some(single).filter(|single| &***single >= from), None),
            KeySet::Many(keys) => (None, Some(range(keys))),
        };
        single.into_iter().chain(many.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered() {
        let mut keys = KeySet::none();
        let check = |keys: &KeySet, from: &str, expected: &str| {
            let found: Vec<_> = keys.since(from).map(|key| &**key).collect();
            assert_eq!(found.join(" "), expected, "since {from:?}");
        };

        check(&keys, "", "");
        for key in ["b", "b"] {
            keys.insert(key.into());
        }

        check(&keys, "a", "b");
        check(&keys, "c", "");
        keys.remove("a");

        for key in ["c", "a"] {
            keys.insert(key.into());
        }

        check(&keys, "b", "b c");
        for (key, remaining) in [("b", 2), ("a", 1), ("c", 0)] {
            keys.remove(key);
            assert_eq!(keys.len(), remaining);
        }

        keys.insert("d".into());
        keys.remove("d");
        assert!(keys.is_empty());
    }
}

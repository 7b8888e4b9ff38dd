//! Copy-on-write map of the API objects of one kind, keyed by namespace and name.
//!
//! Clones share unchanged data, so full snapshots are cheap to send and to diff.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use std::sync::Arc;

/// Namespace and name.
pub type Key = (String, String);

/// Objects by namespace and name. Cloning is O(1).
#[derive(Debug)]
pub struct ObjectMap<T>(OrdMap<Key, ByPointer<T>>);

/// Compares by pointer, so that detecting changes never reads the objects.
#[derive(Debug)]
struct ByPointer<T>(Arc<T>);

impl<T> PartialEq for ByPointer<T> {
    fn eq(&self, other: &ByPointer<T>) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Clone for ByPointer<T> {
    fn clone(&self) -> Self {
        ByPointer(self.0.clone())
    }
}

impl<T> Clone for ObjectMap<T> {
    fn clone(&self) -> Self {
        ObjectMap(self.0.clone())
    }
}

impl<T> Default for ObjectMap<T> {
    fn default() -> Self {
        ObjectMap(OrdMap::new())
    }
}

/// Equal if the same keys map to the same allocations.
impl<T> PartialEq for ObjectMap<T> {
    fn eq(&self, other: &ObjectMap<T>) -> bool {
        self.0 == other.0
    }
}

impl<T> ObjectMap<T> {
    pub fn get(&self, key: &Key) -> Option<&Arc<T>> {
        self.0.get(key).map(|object| &object.0)
    }

    pub fn insert(&mut self, key: Key, object: Arc<T>) {
        self.0.insert(key, ByPointer(object));
    }

    pub fn remove(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Removes all objects of a namespace.
    pub fn remove_namespace(&mut self, namespace: &str) {
        let entries = self.0.range((namespace.to_owned(), String::new())..);
        let keys: Vec<Key> =
            entries.map(|(key, _)| key).take_while(|(key_namespace, _)| key_namespace == namespace).cloned().collect();
        for key in &keys {
            self.remove(key);
        }
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.values().map(|object| &object.0)
    }

    /// The objects of one namespace.
    pub fn namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<T>> {
        let entries = self.0.range((namespace.to_owned(), String::new())..);
        entries.take_while(move |((key_namespace, _), _)| key_namespace == namespace).map(|(_, object)| &object.0)
    }

    /// The entries that differ in `later`, with the old and new value. The cost is proportional to the differences.
    pub fn differences<'a>(
        &'a self,
        later: &'a ObjectMap<T>,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a Arc<T>>, Option<&'a Arc<T>>)> {
        self.0.diff(&later.0).map(|difference| match difference {
            DiffItem::Add(key, after) => (key, None, Some(&after.0)),
            DiffItem::Update { old: (_, before), new: (key, after) } => (key, Some(&before.0), Some(&after.0)),
            DiffItem::Remove(key, before) => (key, Some(&before.0), None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(namespace: &str, name: &str) -> Key {
        (namespace.into(), name.into())
    }

    #[test]
    fn diffs_snapshots_and_lists_by_namespace() {
        let mut before = ObjectMap::default();
        for n in 0..1000 {
            before.insert(key(&format!("n{}", n % 10), &format!("o{n}")), Arc::new(n));
        }

        let mut after = before.clone();
        assert!(before == after && before.differences(&after).next().is_none());

        after.remove(&key("n1", "o1"));
        after.insert(key("n2", "o2"), Arc::new(-2));
        after.insert(key("n3", "new"), Arc::new(3));
        let differences: Vec<_> = before
            .differences(&after)
            .map(|(key, before, after)| (key.1.as_str(), before.map(|n| **n), after.map(|n| **n)))
            .collect();
        assert_eq!(differences, [("o1", Some(1), None), ("o2", Some(2), Some(-2)), ("new", None, Some(3))]);
        assert!(before != after);
        assert_eq!(after.namespace("n3").count(), 101);
        assert_eq!(after.namespace("n").count(), 0);

        after.remove_namespace("n3");
        assert_eq!((after.namespace("n3").count(), after.len()), (0, 899));
    }
}

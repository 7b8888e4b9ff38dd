//! `Table`: the cached objects of one kind, in a copy-on-write map ordered by namespace and name.

use crate::identity::{Identity, Location};
use crate::row::{Row, RowContext};
use crate::shared_parts::SharedParts;
use imbl::OrdMap;
use skiff_objects::object::Key;
use skiff_types::read::Decode;
use std::ops::Bound;
use std::sync::Arc;

/// One kind's objects, ordered by key. Cloning copies a pointer, and a change copies one path of the tree.
#[derive(Debug)]
pub struct Table<T>(OrdMap<Arc<Key>, Arc<T>>);

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Table(self.0.clone())
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Table(OrdMap::new())
    }
}

impl<T> Table<T> {
    pub fn get(&self, key: &Key) -> Option<&Arc<T>> {
        self.0.get(key)
    }

    pub(crate) fn get_key_value(&self, key: &Key) -> Option<(&Key, &Arc<T>)> {
        self.0.get_key_value(key).map(|(key, object)| (&**key, object))
    }

    /// Returns the previous object.
    pub(crate) fn set(&mut self, key: Arc<Key>, object: Option<Arc<T>>) -> Option<Arc<T>> {
        match object {
            Some(object) => self.0.insert(key, object),
            None => self.0.remove(&key),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Arc<T>)> {
        self.0.iter().map(|(key, object)| (&**key, object))
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.values()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The objects of one namespace.
    pub fn namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a Arc<T>)> {
        let first_key = Key::new(namespace, "");
        let range = self.0.range::<_, Key>((Bound::Included(&first_key), Bound::Unbounded));
        range.map(|(key, object)| (&**key, object)).take_while(move |(key, _)| key.namespace == namespace)
    }
}

/// The type-erased write interface of a table.
pub(crate) trait AnyTable {
    /// Decodes an object once, inserts it, and returns its identity.
    ///
    /// # Errors
    /// The bytes are not an object. The old entry stays, because a missing one would look like a deletion and stop pods
    /// or remove nodes. Stale data does less harm.
    fn put(
        &mut self,
        location: &Location,
        json: &[u8],
        shared: &SharedParts,
    ) -> Result<Arc<Identity>, skiff_json::Error>;

    fn remove(&mut self, key: &Key);
}

impl<T: Row> AnyTable for Table<T> {
    fn put(
        &mut self,
        location: &Location,
        json: &[u8],
        shared: &SharedParts,
    ) -> Result<Arc<Identity>, skiff_json::Error> {
        let mut object = T::Json::decode(json)?;
        let mut metadata = T::metadata(&mut object);
        let identity = Arc::new(Identity::of(location, &mut metadata, shared));
        let row = T::new(object, metadata, RowContext { identity: identity.clone(), bytes: json, shared });
        self.0.insert(location.key.clone(), Arc::new(row));
        Ok(identity)
    }

    fn remove(&mut self, key: &Key) {
        self.0.remove(key);
    }
}

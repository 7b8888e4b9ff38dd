//! List items as read from the store, still encrypted at rest. Decrypting thousands costs memory and time, so the
//! response reserves memory first.

use super::encode::Stored;
use super::objects::{Error, ObjectStore};
use skiff_store::KeyValue;

/// Stored objects, some of which may still be encrypted.
#[derive(Default)]
pub struct RawItems {
    items: Vec<Stored>,
    /// The encrypted items with their indices.
    sealed: Vec<(usize, KeyValue)>,
    /// The store that decrypts them.
    store: Option<ObjectStore>,
}

/// Plaintext items.
impl From<Vec<Stored>> for RawItems {
    fn from(items: Vec<Stored>) -> RawItems {
        RawItems { items, ..RawItems::default() }
    }
}

impl RawItems {
    /// An empty list for this store.
    pub fn of(store: &ObjectStore) -> RawItems {
        RawItems { store: Some(store.clone()), ..RawItems::default() }
    }

    /// Appends a pair from [`ObjectStore::range_sealed`].
    pub fn push(&mut self, kv: &KeyValue) {
        // Plaintext objects are JSON.
        if kv.value.first() != Some(&b'{') {
            self.sealed.push((self.items.len(), kv.clone()));
        }
        self.items.push(Stored::of(kv));
    }

    /// Decrypts the objects.
    ///
    /// # Errors
    /// This server lacks an object's key, or the object is corrupt.
    pub fn decrypt(mut self) -> Result<Vec<Stored>, Error> {
        if let Some(store) = self.store {
            for (index, kv) in self.sealed {
                self.items[index].bytes = store.decrypt(&kv)?;
            }
        }
        Ok(self.items)
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_sealed(&self) -> bool {
        !self.sealed.is_empty()
    }

    /// The bytes of all objects.
    pub fn bytes(&self) -> usize {
        self.items.iter().map(|item| item.bytes.len()).sum()
    }

    /// The bytes of the largest object.
    pub fn bytes_max(&self) -> usize {
        self.items.iter().map(|item| item.bytes.len()).max().unwrap_or(0)
    }

    /// The memory that the decrypted list owns. Plaintext objects that are shared with the store are not counted.
    pub fn own_bytes(&self) -> usize {
        let unshared_sizes = self.items.iter().filter(|item| item.bytes.is_unique()).map(|item| item.bytes.len());
        let sealed = self.sealed.iter().map(|(_, kv)| kv.value.len());
        self.items.len() * size_of::<Stored>() + unshared_sizes.sum::<usize>() + sealed.sum::<usize>()
    }
}

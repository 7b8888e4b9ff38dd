//! The keys of a Secret or ConfigMap, which show whether a pod that reads one of them can start.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

/// Sorted hashes, so a key takes four bytes. A collision only hides that a key is missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DataKeys(Box<[u32]>);

impl DataKeys {
    pub(crate) fn hash(key: &str) -> u32 {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        hasher.finish() as u32
    }

    pub(crate) fn of(mut hashes: Vec<u32>) -> DataKeys {
        hashes.sort_unstable();
        DataKeys(hashes.into())
    }

    pub fn contains(&self, key: &str) -> bool {
        self.0.binary_search(&DataKeys::hash(key)).is_ok()
    }
}

//! Cache of the blob and manifest digests that an image manifest or index references, directly or transitively.
//! Manifests are immutable, and each uncached lookup would read and hash every document.

use parking_lot::{Mutex, MutexGuard};
use skiff_oci::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum total number of cached digests, about 20 MB.
const CACHED_DIGESTS_MAX: usize = 200_000;

/// The digests of a manifest or index and everything it references, transitively.
pub type ManifestClosure = Arc<BTreeSet<Digest>>;

/// Closures by manifest digest.
#[derive(Default)]
pub struct ClosureCache(Mutex<BTreeMap<Digest, ManifestClosure>>);

impl ClosureCache {
    fn sets(&self) -> MutexGuard<'_, BTreeMap<Digest, ManifestClosure>> {
        self.0.lock()
    }

    pub fn get(&self, root: &Digest) -> Option<ManifestClosure> {
        self.sets().get(root).cloned()
    }

    pub fn insert(&self, root: &Digest, closure: BTreeSet<Digest>) -> ManifestClosure {
        let closure = Arc::new(closure);
        let mut sets = self.sets();
        if sets.values().map(|set| set.len()).sum::<usize>() + closure.len() > CACHED_DIGESTS_MAX {
            sets.clear();
        }
        sets.insert(root.clone(), closure.clone());
        closure
    }
}

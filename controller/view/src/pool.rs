//! An interning pool that deduplicates equal values in the cluster cache. Pods of one template share their specs,
//! labels and owners.

use parking_lot::Mutex;
use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

/// The minimum pool size at which unused values are swept.
const SWEEP_MIN: usize = 64;

/// Interns equal values. Unused ones are swept whenever the pool has doubled since the last sweep.
#[derive(Debug)]
pub(crate) struct Pool<T: ?Sized + Eq + Hash>(Mutex<Parts<T>>);

#[derive(Debug)]
struct Parts<T: ?Sized> {
    interned: HashSet<Arc<T>>,
    sweep_at: usize,
}

impl<T: ?Sized + Eq + Hash> Default for Pool<T> {
    fn default() -> Self {
        Pool(Mutex::new(Parts { interned: HashSet::new(), sweep_at: SWEEP_MIN }))
    }
}

impl<T: ?Sized + Eq + Hash> Pool<T> {
    /// Returns the shared copy of a value.
    pub fn intern(&self, part: impl Borrow<T> + Into<Arc<T>>) -> Arc<T> {
        let mut parts = self.0.lock();
        if let Some(known) = parts.interned.get(part.borrow()) {
            return known.clone();
        }

        if parts.interned.len() >= parts.sweep_at {
            parts.interned.retain(|part| Arc::strong_count(part) > 1);
            parts.sweep_at = SWEEP_MIN.max(parts.interned.len() * 2);
            let capacity = parts.sweep_at;
            parts.interned.shrink_to(capacity);
        }

        let part = part.into();
        parts.interned.insert(part.clone());
        part
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interns_equal_values_and_drops_unused_ones() {
        let pool = Pool::<str>::default();
        let (one, other) = (pool.intern("a"), pool.intern("a".to_owned()));
        assert!(Arc::ptr_eq(&one, &other));
        for n in 0..10 * SWEEP_MIN {
            pool.intern(n.to_string());
        }
        assert!(pool.0.lock().interned.len() <= 2 * SWEEP_MIN);
        assert!(Arc::ptr_eq(&one, &pool.intern("a")));
    }
}

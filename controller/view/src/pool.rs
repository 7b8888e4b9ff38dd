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
pub(crate) struct Pool<T: ?Sized + Eq + Hash>(Mutex<PoolState<T>>);

#[derive(Debug)]
struct PoolState<T: ?Sized> {
    interned: HashSet<Arc<T>>,
    sweep_threshold: usize,
}

impl<T: ?Sized + Eq + Hash> Default for Pool<T> {
    fn default() -> Self {
        Pool(Mutex::new(PoolState { interned: HashSet::new(), sweep_threshold: SWEEP_MIN }))
    }
}

impl<T: ?Sized + Eq + Hash> Pool<T> {
    /// Returns the shared copy of a value.
    pub fn intern(&self, value: impl Borrow<T> + Into<Arc<T>>) -> Arc<T> {
        let mut state = self.0.lock();
        if let Some(existing) = state.interned.get(value.borrow()) {
            return existing.clone();
        }

        if state.interned.len() >= state.sweep_threshold {
            state.interned.retain(|value| Arc::strong_count(value) > 1);
            state.sweep_threshold = SWEEP_MIN.max(state.interned.len() * 2);
            let capacity = state.sweep_threshold;
            state.interned.shrink_to(capacity);
        }

        let value = value.into();
        state.interned.insert(value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interns_equal_values_and_drops_unused_ones() {
        let pool = Pool::<str>::default();
        let first = pool.intern("a");
        let second = pool.intern("a".to_owned());

        assert!(Arc::ptr_eq(&first, &second));
        for n in 0..10 * SWEEP_MIN {
            pool.intern(n.to_string());
        }

        assert!(pool.0.lock().interned.len() <= 2 * SWEEP_MIN);
        assert!(Arc::ptr_eq(&first, &pool.intern("a")));
    }
}

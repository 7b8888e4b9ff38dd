//! Per-namespace quota on a node's client connections, so that one tenant's WebSockets or streams cannot lock out the
//! others.
//!
//! A connection is charged to the namespace of the last route that it used. A namespace may hold three times as many
//! connections as are still free: three quarters of the total if it is alone, and never all.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

const HELD_PER_FREE: usize = 3;

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_namespace: HashMap<String, usize>,
}

pub struct Quota {
    capacity: usize,
    counts: Arc<Mutex<Counts>>,
}

/// The quota charge of one connection, released with the last clone.
#[derive(Debug, Clone, Default)]
pub struct Charge(Arc<Mutex<Option<NamespaceCharge>>>);

#[derive(Debug)]
struct NamespaceCharge {
    namespace: String,
    counts: Arc<Mutex<Counts>>,
}

impl Quota {
    pub fn new(capacity: usize) -> Quota {
        Quota { capacity, counts: Arc::default() }
    }

    /// Charges a connection to the namespace of a route (`KIND NAMESPACE/NAME`). False if that has used up its share.
    pub fn admit(&self, charge: &Charge, route: &str) -> bool {
        let namespace = route.split([' ', '/']).nth(1).unwrap_or_default();
        let mut current = charge.0.lock();
        if current.as_ref().is_some_and(|current| current.namespace == namespace) {
            return true;
        }

        let mut counts = self.counts.lock();
        let free = (self.capacity + usize::from(current.is_some())).saturating_sub(counts.total);
        if counts.by_namespace.get(namespace).copied().unwrap_or(0) >= HELD_PER_FREE * free {
            return false;
        }

        counts.total += 1;
        *counts.by_namespace.entry(namespace.to_owned()).or_default() += 1;
        // Releasing the earlier charge takes the same lock.
        drop(counts);
        *current = Some(NamespaceCharge { namespace: namespace.to_owned(), counts: self.counts.clone() });
        true
    }
}

impl Charge {
    pub fn is_held(&self) -> bool {
        self.0.lock().is_some()
    }
}

impl Drop for NamespaceCharge {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= 1;
        match counts.by_namespace.get_mut(&self.namespace) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.by_namespace.remove(&self.namespace);
            }
        }
    }
}

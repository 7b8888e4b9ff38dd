//! TTL cache of authentication and authorization webhook responses.

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of entries.
const ENTRIES_MAX: usize = 8192;

/// The hash of a request, which may contain a secret.
type Key = [u8; 32];

#[derive(Debug)]
pub struct TtlCache<T>(Mutex<HashMap<Key, (T, Instant)>>);

impl<T> Default for TtlCache<T> {
    fn default() -> Self {
        TtlCache(Mutex::default())
    }
}

impl<T: Clone> TtlCache<T> {
    pub fn get(&self, request: &str) -> Option<T> {
        let key: Key = Sha256::digest(request).into();
        let entries = self.0.lock();
        entries.get(&key).filter(|(_, expires_at)| *expires_at > Instant::now()).map(|(response, _)| response.clone())
    }

    pub fn put(&self, request: &str, response: T, ttl: Duration) {
        if ttl.is_zero() {
            return;
        }

        let now = Instant::now();
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, (_, expires_at)| *expires_at > now);
        }
        // The cache is full of live entries, probably from a flood, so clear it.
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }

        entries.insert(Sha256::digest(request).into(), (response, now + ttl));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_after_ttl() {
        let cache = TtlCache::default();
        cache.put("a", 1, Duration::from_secs(5));
        cache.put("b", 2, Duration::ZERO);

        assert_eq!((cache.get("a"), cache.get("b")), (Some(1), None));
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(cache.get("a"), None);

        (0..2 * ENTRIES_MAX).for_each(|n| cache.put(&n.to_string(), n, Duration::from_secs(5)));
        assert!(cache.0.lock().len() <= ENTRIES_MAX);
    }
}

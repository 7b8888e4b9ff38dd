//! Caches the disk usage of pods between requests for the summary, because measuring it walks all their files.

use skiff_pods::StorageUsage;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A measurement is reused for this multiple of its duration, so a pod with few files has current numbers.
const REUSE_FACTOR: u32 = 300;
const REUSE_MAX: Duration = Duration::from_secs(300);

pub struct Measurement {
    pub usage: StorageUsage,
    pub at_ms: u64,
    expires_at: Instant,
}

/// By the pod's UID.
#[derive(Default)]
pub struct DiskCache(HashMap<String, Measurement>);

impl DiskCache {
    /// Drops the measurements that are too old at `now`, which also forgets deleted pods.
    pub fn expire(&mut self, now: Instant) {
        self.0.retain(|_, measurement| measurement.expires_at > now);
    }

    /// Calls `measure` only for a pod without a measurement.
    pub fn get(&mut self, uid: &str, measure: impl FnOnce() -> Option<StorageUsage>) -> Option<&Measurement> {
        if !self.0.contains_key(uid) {
            let at_ms = super::sample::now_ms();
            let began = Instant::now();
            let usage = measure()?;

            let expires_at = Instant::now() + REUSE_MAX.min(began.elapsed() * REUSE_FACTOR);
            self.0.insert(uid.to_owned(), Measurement { usage, at_ms, expires_at });
        }
        self.0.get(uid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_walk_is_repeated_only_after_a_long_pause() {
        let walk = Duration::from_millis(10);
        let began = Instant::now();
        let mut cache = DiskCache::default();

        for (uid, age, should_walk) in
            [("a", Duration::ZERO, true), ("a", walk * 100, false), ("b", walk * 100, true), ("a", 2 * REUSE_MAX, true)]
        {
            let mut has_walked = false;
            cache.expire(began + age);
            cache.get(uid, || {
                has_walked = true;
                std::thread::sleep(walk);
                Some(StorageUsage::default())
            });

            assert_eq!(has_walked, should_walk, "{uid} after {age:?}");
        }
    }
}

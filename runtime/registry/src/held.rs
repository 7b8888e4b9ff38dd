//! Tracks uploaded blobs that no manifest references yet. They are protected from collection long enough to finish or
//! resume a push.

use parking_lot::Mutex;
use skiff_runtime::image::Digest;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an unreferenced blob is retained.
pub const PENDING_TTL: Duration = Duration::from_secs(3600);
/// Maximum number of tracked blobs; the oldest are dropped.
const PENDING_MAX: usize = 50_000;

/// Pending blobs by digest and full repository name, with their last use. Cheap to clone.
#[derive(Clone, Default)]
pub struct PendingBlobs {
    blobs: Arc<Mutex<BTreeMap<(Digest, String), Instant>>>,
}

fn is_expired(last_used: Instant, now: Instant) -> bool {
    now.saturating_duration_since(last_used) >= PENDING_TTL
}

impl PendingBlobs {
    /// Starts or extends a blob's retention for a repository.
    pub fn hold(&self, family: &str, blob: &Digest, now: Instant) {
        let mut blobs = self.blobs.lock();
        blobs.insert((blob.clone(), family.to_owned()), now);
        if blobs.len() > PENDING_MAX
            && let Some(oldest) = blobs.iter().min_by_key(|(_, last_used)| **last_used).map(|(key, _)| key.clone())
        {
            blobs.remove(&oldest);
        }
    }

    pub(crate) fn has(&self, family: &str, blob: &Digest) -> bool {
        let blobs = self.blobs.lock();
        blobs.contains_key(&(blob.clone(), family.to_owned()))
    }

    pub(crate) fn release(&self, family: &str, blob: &Digest) {
        self.blobs.lock().remove(&(blob.clone(), family.to_owned()));
    }

    /// Whether any repository still holds a blob, which must then not be removed.
    pub fn is_held(&self, blob: &Digest, now: Instant) -> bool {
        let blobs = self.blobs.lock();
        let mut entries = blobs.range((blob.clone(), String::new())..).take_while(|((other, _), _)| other == blob);
        entries.any(|(_, last_used)| !is_expired(*last_used, now))
    }

    /// Drops expired entries.
    pub(crate) fn prune(&self, now: Instant) {
        self.blobs.lock().retain(|_, last_used| !is_expired(*last_used, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_blob_for_an_hour() {
        let pending = PendingBlobs::default();
        let blob = Digest::of(b"x");
        let now = Instant::now();
        pending.hold("a/b", &blob, now);

        assert!(pending.has("a/b", &blob) && !pending.has("a/c", &blob));
        assert!(pending.is_held(&blob, now + PENDING_TTL / 2) && !pending.is_held(&Digest::of(b"y"), now));

        // Another use extends the retention.
        pending.hold("a/c", &blob, now + PENDING_TTL / 2);
        pending.prune(now + PENDING_TTL);
        assert!(pending.is_held(&blob, now + PENDING_TTL) && !pending.has("a/b", &blob));
        assert!(!pending.is_held(&blob, now + PENDING_TTL * 2));
    }
}

//! Concurrency limit for creating and deleting pods and containers.
//!
//! Each operation takes a few milliseconds of CPU. A thousand started together all finish late and starve the rest of
//! the machine. Limited to what the machine can run at once, half of them finish in half the time.

use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

const PERMITS_PER_CPU: usize = 2;
/// After this wait an operation proceeds without a permit, because a holder may be stuck on an unresponsive disk.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) struct ConcurrencyLimiter(Semaphore);

impl Default for ConcurrencyLimiter {
    fn default() -> ConcurrencyLimiter {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        ConcurrencyLimiter(Semaphore::new(cpus * PERMITS_PER_CPU))
    }
}

impl ConcurrencyLimiter {
    /// Waits for a permit. Returns `None` after [`MAX_WAIT`].
    pub async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        tokio::time::timeout(MAX_WAIT, self.0.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_until_release_or_timeout() {
        let limiter = ConcurrencyLimiter(Semaphore::new(1));
        let first = limiter.acquire().await;
        assert!(first.is_some());
        assert!(limiter.acquire().await.is_none(), "the first permit is still held");

        drop(first);
        assert!(limiter.acquire().await.is_some());
    }
}

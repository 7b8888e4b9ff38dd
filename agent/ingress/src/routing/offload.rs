//! Runs the costly parts of requests off the proxy's threads, and adds up their time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

static TOTAL_MICROSECONDS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        let outcome = work();
        TOTAL_MICROSECONDS.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        outcome
    })
}

/// The time that this process has spent on password hashes and on costly regular expressions. Any visitor can cause
/// both, so they must not look like a process that is busy without work.
pub fn offloaded_time() -> Duration {
    Duration::from_micros(TOTAL_MICROSECONDS.load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn finished_work_adds_its_time() {
        let duration = Duration::from_millis(5);
        let before = offloaded_time();

        offload(move || std::thread::sleep(duration)).await.unwrap();

        assert!(offloaded_time() - before >= duration);
    }
}

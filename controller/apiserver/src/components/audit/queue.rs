//! Bounded queue of audit events. A stalled backend costs a bounded amount of memory, and delays each request by a
//! bounded time.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The queue's capacity: over a minute of a busy server's events without objects.
const CAPACITY_BYTES: usize = 32 << 20;
/// The granularity of accounting.
const UNIT_BYTES: usize = 1024;
/// The free capacity that a request waits for, which is more than most events need.
const FREE_UNITS: u32 = 64;
/// How long a request waits for capacity. After that, events that do not fit are dropped and counted.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The sending side of the queue.
#[derive(Debug)]
pub struct Queue {
    lines: UnboundedSender<Line>,
    capacity: Arc<Semaphore>,
    lost: DroppedEvents,
}

/// One encoded event. It holds its share of the capacity until dropped.
#[derive(Debug)]
pub struct Line {
    pub text: Bytes,
    _permit: OwnedSemaphorePermit,
}

/// Counts the events that one backend dropped.
#[derive(Clone, Debug)]
pub struct DroppedEvents {
    count: Arc<AtomicU64>,
    backend: &'static str,
}

impl DroppedEvents {
    /// Adds to the count, and logs each time it passes a power of two.
    pub fn add(&self, events: u64, reason: &str) {
        let before = self.count.fetch_add(events, Ordering::Relaxed);
        let after = before + events;
        if before == 0 || before.ilog2() != after.ilog2() {
            tracing::error!(backend = self.backend, lost = after, %reason, "dropped audit events");
        }
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub fn backend(&self) -> &'static str {
        self.backend
    }
}

/// Creates a queue and its receiver.
pub fn queue(backend: &'static str) -> (Queue, UnboundedReceiver<Line>) {
    let (lines, receiver) = mpsc::unbounded_channel();
    let lost = DroppedEvents { count: Arc::default(), backend };
    (Queue { lines, capacity: Arc::new(Semaphore::new(CAPACITY_BYTES / UNIT_BYTES)), lost }, receiver)
}

impl Queue {
    pub fn put(&self, text: Bytes) {
        let units = u32::try_from(text.len() / UNIT_BYTES + 1).unwrap_or(u32::MAX);
        match self.capacity.clone().try_acquire_many_owned(units) {
            Ok(permit) => {
                let result = self.lines.send(Line { text, _permit: permit });
                if result.is_err() {
                    self.lost.add(1, "the backend has stopped");
                }
            }
            Err(_) => self.lost.add(1, "the queue is full"),
        }
    }

    /// Waits until there is capacity for another request's events, or until the timeout.
    pub async fn wait(&self) {
        if self.capacity.available_permits() < FREE_UNITS as usize {
            let _ = tokio::time::timeout(WAIT_MAX, self.capacity.acquire_many(FREE_UNITS)).await;
        }
    }

    pub fn lost(&self) -> &DroppedEvents {
        &self.lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_writer_does_not_block_requests_forever() {
        let (queue, mut lines) = queue("log");
        let line = Bytes::from(vec![b'x'; 1 << 20]);
        (0..40).for_each(|_| queue.put(line.clone()));
        assert_eq!(queue.lost().count(), 9, "31 fit, because each includes a newline");

        let start = tokio::time::Instant::now();
        queue.capacity.clone().acquire_many_owned(queue.capacity.available_permits() as u32).await.unwrap().forget();
        queue.wait().await;
        assert_eq!(start.elapsed(), WAIT_MAX);

        drop(lines.recv().await);
        queue.wait().await;
        assert_eq!(start.elapsed(), WAIT_MAX, "the queue has capacity again");
    }
}

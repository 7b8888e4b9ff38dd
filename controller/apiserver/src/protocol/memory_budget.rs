//! Memory budget for request bodies and large responses.
//!
//! Without it, a few slow clients that send bodies or list all objects could hold unlimited memory. Upstream limits the
//! number of requests, weighted by estimated work; Skiff counts the bytes.

use crate::config::limits::ApiLimits;
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use skiff_api::status::Status;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// The granularity of accounting.
const UNIT_BYTES: usize = 1024;
/// Responses up to this size are not counted.
pub const SMALL_BYTES: usize = 64 << 10;
/// The maximum request body size, as upstream.
pub const BODY_BYTES_MAX: usize = 3 << 20;
/// Request bodies get an additional 1/N of the response budget.
const BODY_BUDGET_DIVISOR: usize = 4;
/// One user can hold at most 1/N of the body budget, so a slow sender cannot block other users.
const USER_SHARE_DIVISOR: usize = 4;
/// Approximate ratio of a parsed document's size to its text.
pub const PARSED_SIZE_FACTOR: usize = 8;

/// The memory budget of one server.
#[derive(Debug)]
pub struct MemoryBudget {
    capacity: Arc<Semaphore>,
    /// A separate budget for bodies, so that large responses do not block writes.
    bodies: Arc<Semaphore>,
    /// Per-user shares of the body budget, for users with bodies in flight.
    shares: Mutex<HashMap<String, Weak<Semaphore>>>,
    share_units: usize,
    /// One permit per CPU.
    cpu_slots: Arc<Semaphore>,
    units: usize,
    wait_timeout: Duration,
}

/// A reservation from the budget, released on drop.
#[derive(Debug, Default)]
pub struct Reservation {
    capacity: Option<OwnedSemaphorePermit>,
    /// The permit from the sending user's share.
    share: Option<OwnedSemaphorePermit>,
}

fn merge_permits(permit: &mut Option<OwnedSemaphorePermit>, extra: Option<OwnedSemaphorePermit>) {
    match (permit, extra) {
        (Some(permit), Some(extra)) => permit.merge(extra),
        (permit @ None, extra) => *permit = extra,
        (Some(_), None) => {}
    }
}

impl Reservation {
    /// Merges another reservation into this one.
    pub fn add(&mut self, extra: Reservation) {
        merge_permits(&mut self.capacity, extra.capacity);
        merge_permits(&mut self.share, extra.share);
    }

    /// Shrinks the reservation to `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.capacity {
            let excess = permit.num_permits().saturating_sub(bytes.div_ceil(UNIT_BYTES));
            drop(permit.split(excess));
        }
    }
}

impl MemoryBudget {
    pub fn new(limits: &ApiLimits) -> MemoryBudget {
        let units = (limits.memory_bytes / UNIT_BYTES).clamp(1, u32::MAX as usize);
        let cpu_slots = std::thread::available_parallelism().map_or(1, usize::from);

        let largest_body = BODY_BYTES_MAX * PARSED_SIZE_FACTOR / UNIT_BYTES;
        let bodies = (units / BODY_BUDGET_DIVISOR).max(largest_body);
        let share_units = (bodies / USER_SHARE_DIVISOR).max(largest_body);

        let [capacity, bodies, cpu_slots] = [units, bodies, cpu_slots].map(|count| Arc::new(Semaphore::new(count)));
        MemoryBudget {
            capacity,
            bodies,
            shares: Mutex::default(),
            share_units,
            cpu_slots,
            units,
            wait_timeout: limits.memory_wait,
        }
    }

    /// Encodes a large response on a blocking thread, at most one per CPU, so that it does not delay small requests.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        encode: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let cpu_slot = self.cpu_slots.clone().acquire_owned().await.map_err(Status::internal_error)?;
        let result = tokio::task::spawn_blocking(move || {
            let result = encode();
            drop(cpu_slot);
            result
        });
        result.await.map_err(|error| Status::internal_error(format!("failed to encode a large response: {error}")))
    }

    /// Waits until `bytes` are available. A request larger than the budget takes all of it. Fails with 429 on timeout.
    pub async fn take(&self, bytes: usize) -> Result<Reservation, Status> {
        self.acquire(&self.capacity, bytes.min(self.units.saturating_mul(UNIT_BYTES))).await
    }

    /// Reserves memory for a user's request body, or a chunk of it.
    pub async fn take_for_body(&self, user: &str, bytes: usize) -> Result<Reservation, Status> {
        let share = self.acquire(&self.share(user), bytes).await?.capacity;
        Ok(Reservation { share, ..self.acquire(&self.bodies, bytes).await? })
    }

    fn share(&self, user: &str) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(user).and_then(Weak::upgrade) {
            return share;
        }
        shares.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.share_units));
        shares.insert(user.to_owned(), Arc::downgrade(&share));
        share
    }

    async fn acquire(&self, semaphore: &Arc<Semaphore>, bytes: usize) -> Result<Reservation, Status> {
        let units = bytes.div_ceil(UNIT_BYTES);
        let capacity = semaphore.clone().acquire_many_owned(u32::try_from(units).unwrap_or(u32::MAX));
        match tokio::time::timeout(self.wait_timeout, capacity).await {
            Ok(Ok(permit)) => Ok(Reservation { capacity: Some(permit), share: None }),
            _ => Err(Status::too_many_requests(
                "Too many requests, please try again later: the server's memory budget for requests is exhausted",
                1,
            )),
        }
    }
}

/// Lets a request handler close its connection.
#[derive(Clone, Debug, Default)]
pub struct Connection(pub CancellationToken);

/// Splits a fully encoded response into chunks.
pub fn chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let chunk = bytes.split_to(bytes.len().min(SMALL_BYTES));
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// A response body that holds its reservation until the client has read it. Chunks are produced on demand. The
/// connection is closed if the client takes longer than `read_timeout`.
pub fn body(
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    reservation: Reservation,
    read_timeout: Duration,
    connection: Connection,
) -> Body {
    let finished = CancellationToken::new();
    let finished_signal = finished.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = finished_signal.cancelled() => {}
            () = tokio::time::sleep(read_timeout) => {
                tracing::debug!("closing connection: the client did not read the response in time");
                connection.0.cancel();
            }
        }
    });

    let state = (chunks, reservation, finished.drop_guard());
    Body::from_stream(stream::unfold(state, |mut state| async move {
        let chunk = state.0.next()?;
        Some((Ok::<_, std::convert::Infallible>(chunk), state))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;

    fn budget() -> MemoryBudget {
        let limits = ApiLimits { memory_bytes: 4096, memory_wait: Duration::from_millis(20), ..ApiLimits::default() };
        MemoryBudget::new(&limits)
    }

    #[tokio::test]
    async fn reservations_are_released_on_drop() {
        let budget = budget();
        let mut reservation = budget.take(1).await.unwrap();
        reservation.add(budget.take(2048).await.unwrap());

        assert_eq!(budget.capacity.available_permits(), 1);
        let rejection = budget.take(2000).await.unwrap_err();
        assert_eq!((rejection.code(), rejection.details.map(|d| d.retry_after_seconds)), (429, Some(1)));

        reservation.shrink_to(4096);
        assert_eq!(budget.capacity.available_permits(), 1, "shrinking never grows a reservation");
        reservation.shrink_to(1025);
        assert_eq!(budget.capacity.available_permits(), 2);

        drop(reservation);
        let entire_budget = budget.take(usize::MAX).await.unwrap();
        assert_eq!(budget.capacity.available_permits(), 0);
        assert!(budget.take_for_body("a", 1 << 20).await.is_ok(), "writes still proceed");

        drop(entire_budget);
        assert_eq!(budget.capacity.available_permits(), 4);
    }

    #[tokio::test]
    async fn one_user_cannot_exhaust_body_budget() {
        let limits =
            ApiLimits { memory_bytes: 1 << 30, memory_wait: Duration::from_millis(20), ..ApiLimits::default() };
        let budget = MemoryBudget::new(&limits);
        let mut slow = budget.take_for_body("slow", 1 << 20).await.unwrap();
        slow.add(budget.take_for_body("slow", 63 << 20).await.unwrap());

        assert_eq!(budget.take_for_body("slow", 1).await.unwrap_err().code(), 429);
        assert!(budget.take_for_body("other", 64 << 20).await.is_ok());
        drop(slow);
        assert!(budget.take_for_body("slow", 64 << 20).await.is_ok());
        assert!(budget.shares.lock().len() <= 2, "idle clients are removed");
    }

    #[tokio::test]
    async fn response_holds_reservation_until_read() {
        let budget = budget();
        let text = Bytes::from(vec![b'x'; 3 * SMALL_BYTES + 1]);
        let connection = Connection::default();
        let reservation = budget.take(text.len()).await.unwrap();
        let mut response_body = body(chunks(text.clone()), reservation, Duration::from_secs(60), connection.clone());
        let first = response_body.frame().await.unwrap().unwrap().into_data().unwrap();

        assert_eq!((first.len(), budget.capacity.available_permits()), (SMALL_BYTES, 0));
        let rest = response_body.collect().await.unwrap().to_bytes();
        assert_eq!((first.len() + rest.len(), budget.capacity.available_permits()), (text.len(), 4));
        assert!(!connection.0.is_cancelled());

        let reservation = budget.take(text.len()).await.unwrap();
        let _unread = body(chunks(text), reservation, Duration::from_millis(1), connection.clone());
        connection.0.cancelled().await;
    }
}

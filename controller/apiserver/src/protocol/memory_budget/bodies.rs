//! The budget for request bodies. It is separate, so that responses and streams never block writes.

use crate::config::limits::ApiLimits;
use parking_lot::Mutex;
use skiff_api::status::Status;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The granularity of accounting.
const UNIT_BYTES: usize = 1024;
/// The maximum request body size, as upstream.
pub const BODY_BYTES_MAX: usize = 3 << 20;
/// Request bodies get an additional 1/N of the response budget.
const BODY_BUDGET_DIVISOR: usize = 4;
/// One user can hold at most 1/N of the body budget, so a slow sender cannot block other users.
const USER_SHARE_DIVISOR: usize = 4;
/// Approximate ratio of a parsed document's size to its text.
pub const PARSED_SIZE_FACTOR: usize = 8;

/// One server's budget for request bodies.
pub struct BodyBudget {
    capacity: Arc<Semaphore>,
    /// The shares of users with bodies in flight.
    shares: Mutex<HashMap<String, Weak<Semaphore>>>,
    share_units: usize,
    wait_timeout: Duration,
}

/// Permits of the user's share and of the whole budget, released on drop.
#[derive(Debug, Default)]
pub struct BodyReservation(Vec<OwnedSemaphorePermit>);

impl BodyReservation {
    pub fn add(&mut self, extra: BodyReservation) {
        self.0.extend(extra.0);
    }
}

impl BodyBudget {
    pub fn new(limits: &ApiLimits) -> BodyBudget {
        let largest_body = BODY_BYTES_MAX * PARSED_SIZE_FACTOR / UNIT_BYTES;
        let units = (limits.memory_bytes / UNIT_BYTES / BODY_BUDGET_DIVISOR).max(largest_body);
        BodyBudget {
            capacity: Arc::new(Semaphore::new(units)),
            shares: Mutex::default(),
            share_units: (units / USER_SHARE_DIVISOR).max(largest_body),
            wait_timeout: limits.memory_wait,
        }
    }

    /// Reserves memory for a user's request body, or a chunk of it. Fails with 429 on timeout.
    pub async fn take(&self, user: &str, bytes: usize) -> Result<BodyReservation, Status> {
        let share = self.acquire(self.share(user), bytes).await?;
        let capacity = self.acquire(self.capacity.clone(), bytes).await?;
        Ok(BodyReservation(vec![share, capacity]))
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

    async fn acquire(&self, semaphore: Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        match tokio::time::timeout(self.wait_timeout, semaphore.acquire_many_owned(units)).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Status::too_many_requests(
                "Too many requests, please try again later: the server's memory budget for requests is exhausted",
                1,
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_user_cannot_exhaust_body_budget() {
        let limits =
            ApiLimits { memory_bytes: 1 << 30, memory_wait: Duration::from_millis(20), ..ApiLimits::default() };
        let budget = BodyBudget::new(&limits);
        let mut slow = budget.take("slow", 1 << 20).await.unwrap();
        slow.add(budget.take("slow", 63 << 20).await.unwrap());

        assert_eq!(budget.take("slow", 1).await.unwrap_err().code(), 429);
        assert!(budget.take("other", 64 << 20).await.is_ok());
        drop(slow);
        assert!(budget.take("slow", 64 << 20).await.is_ok());
        assert!(budget.shares.lock().len() <= 2, "idle clients are removed");
    }
}

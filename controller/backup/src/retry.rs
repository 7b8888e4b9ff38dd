//! Repeats a request to a bucket through an outage. `object_store` itself gives up within seconds.

use crate::rejection::is_transient;
use std::time::{Duration, Instant};

/// A transfer fails after this long without progress.
pub const OUTAGE_MAX: Duration = Duration::from_secs(300);
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Gives up once `limit` has passed since the first failure. An error that cannot pass by itself is final.
pub async fn retrying<T, F: Future<Output = object_store::Result<T>>>(
    limit: Duration,
    request: impl Fn() -> F,
) -> object_store::Result<T> {
    let mut failing_since = None;
    loop {
        let result = request().await;
        if !result.as_ref().is_err_and(is_transient)
            || failing_since.get_or_insert_with(Instant::now).elapsed() >= limit
        {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

//! Limits the time of a request, and keeps the type of its error.

use std::time::Duration;

#[derive(Debug, thiserror::Error)]
#[error("no response within {} s", .0.as_secs())]
pub struct TimedOut(Duration);

impl From<TimedOut> for skiff_client::Error {
    fn from(error: TimedOut) -> Self {
        Self::Unreachable(error.into())
    }
}

pub async fn within<T, E: From<TimedOut>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    tokio::time::timeout(limit, request).await.map_err(|_| TimedOut(limit))?
}

/// The limit is longer than an election, and than a server waits for a quorum before it lists the members.
pub async fn in_time<T, E: From<TimedOut>>(request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    within(Duration::from_secs(5), request).await
}

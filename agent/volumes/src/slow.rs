//! Logs a step that has not returned. A mount can hang in a driver or in the kernel, and then yields no error to log.

use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The time until the first line. It doubles with each line.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A shorter wait is normal on a busy node.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// Awaits `step`, and logs in the current span while it lasts. `operation` completes "still waiting for".
pub fn log_if_slow<T>(operation: &str, step: impl Future<Output = T>) -> impl Future<Output = T> {
    // An `async fn` would hold two copies of a large future.
    let mut step = Box::pin(step);
    async move {
        let begun = Instant::now();
        let mut pause = PAUSE_MIN;
        loop {
            if let Ok(result) = timeout(pause, &mut step).await {
                return result;
            }

            let waited = begun.elapsed();
            if waited < WARN_AFTER {
                tracing::info!(seconds = waited.as_secs(), "still waiting for {operation}");
            } else {
                tracing::warn!(seconds = waited.as_secs(), "still waiting for {operation}");
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

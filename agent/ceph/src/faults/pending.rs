//! Times work that may hang, without starting more of it meanwhile.

use anyhow::Result;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Work that an earlier call has left running, and its start.
pub(super) struct Pending<T>(Mutex<Option<(JoinHandle<Result<T>>, Instant)>>);

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Pending(Mutex::new(None))
    }
}

impl<T: Send + 'static> Pending<T> {
    /// Starts `work` unless earlier work still runs, and waits. Returns the result, if there is one within `timeout`,
    /// and the time since the start.
    pub async fn time(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> (Option<Result<T>>, Duration) {
        let mut slot = self.0.lock().await;
        slot.take_if(|(task, _)| task.is_finished());
        let (task, started) = slot.get_or_insert_with(|| (tokio::spawn(work), Instant::now()));

        let result = tokio::time::timeout(timeout, task).await.ok();
        (result.map(|joined| joined?), started.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_is_timed_from_its_start_and_not_repeated() {
        let pending = Pending::default();
        let time = async |seconds, name| {
            let work = async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(name)
            };
            let (result, took) = pending.time(Duration::from_secs(2), work).await;
            (result.map(Result::unwrap), took.as_secs())
        };

        assert_eq!(time(5, "slow").await, (None, 2));
        assert_eq!(time(0, "second").await, (None, 4));
        assert_eq!(time(0, "third").await, (Some("slow"), 5));
        assert_eq!(time(1, "fourth").await, (Some("fourth"), 1));
    }
}

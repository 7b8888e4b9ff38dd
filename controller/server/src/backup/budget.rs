//! Decides when the copy of one volume stops: at its time limit, or when the backup's client has left.
//!
//! The server enforces both by closing its request to the node, so they also hold for a node with a hung disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The limit does not count the time that the data would take at this rate, so a large volume is no slow one.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Stopped {
    #[error(
        "its copy and hooks took longer than {0:?}; shorten its pods' backup hooks, or raise --backup-volume-timeout"
    )]
    TimedOut(Duration),
    #[error("the backup's client has left")]
    Abandoned,
}

#[derive(Clone)]
pub(super) struct Budget {
    timeout: Duration,
    started: Instant,
    received_bytes: Arc<AtomicU64>,
    abandoned: CancellationToken,
}

impl Budget {
    /// A `timeout` of zero means no time limit.
    pub fn start(timeout: Duration, abandoned: &CancellationToken) -> Budget {
        Budget { timeout, started: Instant::now(), received_bytes: Arc::default(), abandoned: abandoned.clone() }
    }

    pub fn unlimited() -> Budget {
        Budget::start(Duration::ZERO, &CancellationToken::new())
    }

    pub fn add_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn has_timed_out(&self) -> bool {
        !self.timeout.is_zero() && self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        let earned = Duration::from_secs(self.received_bytes.load(Ordering::Relaxed) / BYTES_PER_SECOND_MIN);
        self.timeout.saturating_add(earned).saturating_sub(self.started.elapsed())
    }

    pub fn check(&self) -> Result<(), Stopped> {
        if self.abandoned.is_cancelled() {
            return Err(Stopped::Abandoned);
        }
        if self.has_timed_out() {
            return Err(Stopped::TimedOut(self.timeout));
        }
        Ok(())
    }

    /// Waits until [`check`](Self::check) fails.
    pub async fn exhausted(self) -> Stopped {
        loop {
            if let Err(stopped) = self.check() {
                return stopped;
            }

            tokio::select! {
                () = self.abandoned.cancelled() => {}
                () = tokio::time::sleep(self.remaining()), if !self.timeout.is_zero() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_volume_has_its_own_time_and_all_stop_with_the_client() {
        let hour = Duration::from_secs(3600);
        let abandoned = CancellationToken::new();
        let slow = Budget::start(hour, &abandoned);
        let endless = Budget::start(Duration::ZERO, &abandoned);

        assert_eq!(slow.clone().exhausted().await, Stopped::TimedOut(hour));
        let next = Budget::start(hour, &abandoned);
        assert_eq!([slow.check(), next.check(), endless.check()], [Err(Stopped::TimedOut(hour)), Ok(()), Ok(())]);

        abandoned.cancel();
        assert_eq!(next.check(), Err(Stopped::Abandoned));
        assert_eq!(endless.exhausted().await, Stopped::Abandoned);
    }

    #[tokio::test(start_paused = true)]
    async fn data_that_arrives_extends_the_time() {
        let hour = Duration::from_secs(3600);
        let begun = Instant::now();
        let budget = Budget::start(hour, &CancellationToken::new());
        let exhausted = tokio::spawn(budget.clone().exhausted());

        tokio::time::sleep(hour / 2).await;
        budget.add_received(900 << 20);

        assert_eq!(exhausted.await.unwrap(), Stopped::TimedOut(hour));
        assert_eq!(begun.elapsed().as_secs(), 2 * 3600);
    }
}

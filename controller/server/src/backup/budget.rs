//! Decides when the copy of one volume stops: at its time limit, or when the backup's client has left.
//!
//! The server enforces both by closing its request to the node, so they also hold for a node with a hung disk.

use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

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
    abandoned: CancellationToken,
}

impl Budget {
    /// A `timeout` of zero means no time limit.
    pub fn start(timeout: Duration, abandoned: &CancellationToken) -> Budget {
        Budget { timeout, started: Instant::now(), abandoned: abandoned.clone() }
    }

    pub fn unlimited() -> Budget {
        Budget::start(Duration::ZERO, &CancellationToken::new())
    }

    pub fn check(&self) -> Result<(), Stopped> {
        if self.abandoned.is_cancelled() {
            return Err(Stopped::Abandoned);
        }
        if !self.timeout.is_zero() && self.started.elapsed() >= self.timeout {
            return Err(Stopped::TimedOut(self.timeout));
        }
        Ok(())
    }

    /// Waits until [`check`](Self::check) fails.
    pub async fn exhausted(self) -> Stopped {
        tokio::select! {
            () = self.abandoned.cancelled() => Stopped::Abandoned,
            () = tokio::time::sleep_until(self.started + self.timeout), if !self.timeout.is_zero() => {
                Stopped::TimedOut(self.timeout)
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
}

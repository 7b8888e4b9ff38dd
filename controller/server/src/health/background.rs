//! Runs the evaluation of tenants' objects on a thread of its own, so that it cannot hold up the machines' problems.

use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::Instant;

/// A round waits this long for its own result, and then uses the previous one.
const PATIENCE: Duration = Duration::from_millis(1500);
/// A result is outdated once its input has this age.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The latest result of a computation, of which at most one runs.
#[derive(Default)]
pub struct Background<T> {
    pub latest: Arc<T>,
    /// When the computation of `latest` started.
    latest_started: Option<Instant>,
    running: Option<(Instant, JoinHandle<T>)>,
}

impl<T> Background<T> {
    /// Starts a computation unless one is running, and waits briefly for the result.
    pub async fn refresh(&mut self, start: impl FnOnce() -> JoinHandle<T>) -> Result<(), JoinError> {
        let (started, mut task) = self.running.take().unwrap_or_else(|| (Instant::now(), start()));

        match tokio::time::timeout_at(started + PATIENCE, &mut task).await {
            Ok(result) => {
                self.latest = Arc::new(result?);
                self.latest_started = Some(started);
            }
            Err(_) => self.running = Some((started, task)),
        }
        Ok(())
    }

    pub fn is_outdated(&self) -> bool {
        self.latest_started.is_none_or(|started| started.elapsed() > AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result_after(seconds: u64, result: u32) -> impl FnOnce() -> JoinHandle<u32> {
        move || {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                result
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_computation_neither_holds_up_a_round_nor_runs_twice() {
        let mut background = Background::default();
        assert!(background.is_outdated());

        // The pause before the round, the computation that it would start, and what it sees.
        for (pause, seconds, result, expected) in [
            (0, 1, 1, (1, false)),
            (5, 100, 2, (1, false)),
            (5, 0, 3, (1, false)),
            (30, 0, 4, (1, true)),
            (100, 0, 5, (2, true)),
            (5, 0, 6, (6, false)),
        ] {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            background.refresh(result_after(seconds, result)).await.unwrap();

            assert_eq!((*background.latest, background.is_outdated()), expected, "round {result}");
        }
    }
}

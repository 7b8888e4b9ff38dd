//! Restart backoff: immediate, then 10 seconds doubling to 5 minutes, reset after 10 minutes without failures.

use serde::{Deserialize, Serialize};

/// Initial delay.
pub const FIRST_MS: u64 = 10_000;
/// Maximum delay.
pub const LONGEST_MS: u64 = 300_000;
/// The backoff resets after this long without a failure.
pub const RESET_AFTER_MS: u64 = 600_000;

/// Docker's initial and maximum delay, and the run time that resets them.
const DOCKER_FIRST_MS: u64 = 200;
const DOCKER_LONGEST_MS: u64 = 60_000;
pub const DOCKER_RESET_AFTER_MS: u64 = 10_000;

/// The state of one series of attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The delay before the next attempt.
    pub wait_ms: u64,
    /// The time of the last attempt.
    pub attempt_ms: u64,
}

impl Backoff {
    /// The earliest retry time after a failure at `failed_ms`.
    pub fn earliest_ms(&self, failed_ms: u64) -> u64 {
        if failed_ms.saturating_sub(self.attempt_ms) >= RESET_AFTER_MS { failed_ms } else { failed_ms + self.wait_ms }
    }

    /// Records an attempt.
    pub fn attempt(&mut self, now_ms: u64) {
        self.attempt_within(now_ms, FIRST_MS, LONGEST_MS);
    }

    pub fn attempt_like_docker(&mut self, now_ms: u64) {
        self.attempt_within(now_ms, DOCKER_FIRST_MS, DOCKER_LONGEST_MS);
    }

    /// Records an attempt with custom delay limits.
    pub fn attempt_within(&mut self, now_ms: u64, first_ms: u64, longest_ms: u64) {
        let should_reset = self.attempt_ms == 0 || now_ms.saturating_sub(self.attempt_ms) >= RESET_AFTER_MS;
        let doubled = self.wait_ms.saturating_mul(2).min(longest_ms);
        self.wait_ms = if should_reset || self.wait_ms == 0 { first_ms } else { doubled };
        self.attempt_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_and_resets() {
        let mut backoff = Backoff::default();
        let mut now = 1_000_000;

        for expected in [0, 10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
            assert_eq!(backoff.earliest_ms(now) - now, expected);
            now = backoff.earliest_ms(now);
            backoff.attempt(now);
        }

        now += RESET_AFTER_MS;
        assert_eq!(backoff.earliest_ms(now), now, "ran well for ten minutes");

        backoff.attempt(now);
        assert_eq!(backoff.wait_ms, FIRST_MS);
    }
}

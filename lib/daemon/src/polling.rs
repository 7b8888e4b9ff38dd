//! Aligns a process's periodic polls, so that an idle process wakes once for all of them. A wakeup costs more CPU time
//! than most polls.
//!
//! Periods that are multiples of 250 ms share their wakeups, and last 2.4 % longer: Tokio's timer wheel wakes at the
//! start of a deadline's 64 ms slot, and a second time if the deadline is later.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const NOMINAL_UNIT_MS: u128 = 250;
const UNIT_MS: u128 = 256;

static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// Call this just before creating the runtime, from which the slots of its timer wheel count.
pub(crate) fn start() {
    LazyLock::force(&ORIGIN);
}

/// Sleeps until the next round of the polls that have this period: between half a period and one and a half.
pub async fn next_round(period: Duration) {
    sleep_until(round_after(Instant::now() + period / 2, period)).await;
}

/// The first round with this period after `time`.
pub fn round_after(time: Instant, period: Duration) -> Instant {
    let origin = Instant::from_std(*ORIGIN);
    origin + next_multiple(time.saturating_duration_since(origin), period)
}

fn next_multiple(elapsed: Duration, period: Duration) -> Duration {
    let nominal_ms = period.as_millis().max(1);
    let is_shared = nominal_ms.is_multiple_of(NOMINAL_UNIT_MS);
    let period_ms = if is_shared { nominal_ms / NOMINAL_UNIT_MS * UNIT_MS } else { nominal_ms };

    let rounds = elapsed.as_millis() / period_ms + 1;
    Duration::from_nanos_u128(rounds * period_ms * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_meet_at_multiples_of_their_period() {
        let ms = Duration::from_millis;
        for (elapsed, period, expect) in [
            (0, 250, 256),
            (255, 250, 256),
            (256, 250, 512),
            (900, 250, 1024),
            (900, 500, 1024),
            (900, 1000, 1024),
            (900, 5000, 5120),
            (900, 70, 910),
            (900, 0, 901),
        ] {
            assert_eq!(next_multiple(ms(elapsed), ms(period)), ms(expect), "{period} ms at {elapsed} ms");
        }
    }
}

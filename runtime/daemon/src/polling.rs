//! Aligns a process's periodic polls, so that an idle process wakes once for all of them. A wakeup costs more CPU time
//! than most polls.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Sleeps until the next round of the polls that have this period: between half a period and one and a half.
pub async fn next_round(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

    tokio::time::sleep(until_next_round(ORIGIN.elapsed(), period)).await;
}

fn until_next_round(elapsed: Duration, period: Duration) -> Duration {
    let passed = Duration::from_nanos_u128(elapsed.as_nanos() % period.as_nanos());
    let left = period - passed;
    if left < period / 2 { left + period } else { left }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_meet_at_multiples_of_their_period() {
        let ms = Duration::from_millis;
        for (elapsed, period, expect) in [(0, 500, 500), (2003, 1000, 997), (2400, 1000, 600), (2990, 1000, 1010)] {
            assert_eq!(until_next_round(ms(elapsed), ms(period)), ms(expect));
        }
    }
}

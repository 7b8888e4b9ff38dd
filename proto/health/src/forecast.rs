//! Predicts when a disk or a volume will be full.
//!
//! A line through two samples would take one image pull for a trend. Growth therefore counts only if it lasted through
//! each third of a span, at the rate of the slowest third, and a span supports a forecast of twelve times its length.

use std::collections::VecDeque;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_mins(5);
/// The length of a third of each span, in samples: the spans are 15 minutes, 1 hour, 6 hours and 24 hours.
const THIRDS: [usize; 4] = [1, 4, 24, 96];
const SAMPLES_MAX: usize = 3 * 96 + 1;
const HORIZON_PER_SPAN: f64 = 12.0;
const HORIZON_MAX: Duration = Duration::from_hours(5 * 24);

/// The used bytes of the last day, in memory.
#[derive(Debug, Default)]
pub struct Forecast(VecDeque<(Duration, u64)>);

impl Forecast {
    /// Takes a sample, and returns the time until nothing is free, if that is near. `uptime` is a monotonic clock.
    pub fn record(&mut self, uptime: Duration, used_bytes: u64, free_bytes: u64) -> Option<Duration> {
        if self.0.back().is_none_or(|(at, _)| uptime >= *at + SAMPLE_INTERVAL) {
            if self.0.len() == SAMPLES_MAX {
                self.0.pop_front();
            }
            self.0.push_back((uptime, used_bytes));
        }

        THIRDS.into_iter().filter_map(|third| self.predict(third, (uptime, used_bytes), free_bytes)).min()
    }

    /// The last third ends at `now`, so that freeing space withdraws the forecast at once.
    fn predict(&self, third: usize, now: (Duration, u64), free_bytes: u64) -> Option<Duration> {
        let first = self.0.len().checked_sub(3 * third + 1)?;
        let points = [self.0[first], self.0[first + third], self.0[first + 2 * third], now];

        let rate = |pair: &[(Duration, u64)]| {
            pair[1].1.saturating_sub(pair[0].1) as f64 / pair[1].0.saturating_sub(pair[0].0).as_secs_f64()
        };
        let bytes_per_second = points.windows(2).map(rate).fold(f64::INFINITY, f64::min);

        let left = Duration::try_from_secs_f64(free_bytes as f64 / bytes_per_second).ok()?;
        let span = now.0.saturating_sub(points[0].0);
        (left <= span.mul_f64(HORIZON_PER_SPAN).min(HORIZON_MAX)).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a disk of 100,000 bytes each minute, and returns the last forecast in hours.
    fn hours_left(minutes: u64, used_at: impl Fn(u64) -> u64) -> Option<u64> {
        let mut forecast = Forecast::default();
        let record = |minute| forecast.record(Duration::from_mins(minute), used_at(minute), 100_000 - used_at(minute));
        (0..=minutes).map(record).fold(None, |_, latest| latest).map(|left| left.as_secs() / 3600)
    }

    #[test]
    fn only_lasting_growth_gives_a_forecast() {
        const DAY: u64 = 1440;

        assert_eq!(hours_left(DAY, |minute| 20 * minute), Some(59), "a steady leak");
        assert_eq!(hours_left(2 * DAY + 20, |minute| minute.saturating_sub(2 * DAY) * 1000), Some(1), "a new one");
        assert_eq!(hours_left(DAY, |minute| minute), None, "full in two months");
        assert_eq!(hours_left(60, |minute| 20 * minute), None, "an hour is too short to predict days");
        assert_eq!(hours_left(DAY, |minute| if minute > DAY - 4 { 80_000 } else { 0 }), None, "one large file");
        assert_eq!(hours_left(DAY + 1, |minute| if minute > DAY { 5000 } else { 20 * minute }), None, "cleaned up");
    }
}

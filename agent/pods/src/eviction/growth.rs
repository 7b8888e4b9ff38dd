//! Measures how much a container's memory has grown, for a burst as well as for a leak that takes days.
//!
//! A program that has loaded its data and then stays level has not grown, however large it is.

const RECENT_MS: u64 = 10_000;
/// A leak is looked for in windows that double from this length.
const SHORTEST_WINDOW_MS: u64 = 30_000;
const WINDOW_COUNT: u32 = 14;
/// Old samples are thinned out until the gaps between them are this fraction of their age.
const GAPS_PER_AGE: u64 = 12;

#[derive(Debug, Clone, Copy)]
struct Sample {
    at_ms: u64,
    bytes: u64,
}

/// Samples in the order of time. Each holds until the next, and the first also holds before its time.
#[derive(Debug, Clone, Default)]
pub struct UsageSeries(Vec<Sample>);

impl UsageSeries {
    pub fn record(&mut self, now_ms: u64, bytes: u64) {
        self.0.push(Sample { at_ms: now_ms, bytes });

        let mut index = 1;
        while let Some([before, _, after]) = self.0.get(index - 1..=index + 1) {
            if (after.at_ms - before.at_ms) * GAPS_PER_AGE < now_ms - after.at_ms {
                self.0.remove(index);
            } else {
                index += 1;
            }
        }
    }

    /// The growth of the last seconds, or else the largest that has lasted throughout a longer window.
    pub fn growth(&self) -> u64 {
        let Some(&Sample { at_ms: now_ms, bytes }) = self.0.last() else { return 0 };
        let ago = |age_ms: u64| {
            let sample = self.0.iter().rfind(|sample| sample.at_ms + age_ms <= now_ms);
            sample.unwrap_or(&self.0[0]).bytes
        };

        let sustained = |window_ms: u64| {
            let levels = [3, 2, 1, 0].map(|thirds| ago(window_ms * thirds / 3));
            3 * levels.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min().unwrap_or(0)
        };
        let lasting = (0..WINDOW_COUNT).map(|doublings| sustained(SHORTEST_WINDOW_MS << doublings));

        lasting.fold(bytes.saturating_sub(ago(RECENT_MS)), u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    /// Samples a function of the seconds since the start.
    fn series(seconds: u64, step: usize, level: impl Fn(u64) -> u64) -> UsageSeries {
        let mut series = UsageSeries::default();
        (0..=seconds).step_by(step).for_each(|second| series.record(1000 * second, level(second)));
        series
    }

    #[test]
    fn bursts_and_leaks_have_grown_and_loaded_data_has_not() {
        for (case, series, expected) in [
            ("no sample", UsageSeries::default(), 0..=0),
            ("level", series(600, 2, |_| 500), 0..=0),
            ("loaded 20 s ago", series(24, 2, |second| (125 * second).min(500)), 0..=0),
            ("warmed up, 5 minutes ago", series(360, 2, |second| (10 * second).min(600)), 0..=0),
            ("loaded twice", series(600, 2, |second| if second < 500 { 100 } else { 600 }), 0..=0),
            ("collects garbage", series(HOUR, 2, |second| 500 + second % 20), 0..=20),
            ("shrinks", series(600, 2, |second| 700 - second), 0..=0),
            ("a burst", series(600, 2, |second| if second < 598 { 50 } else { 650 }), 600..=600),
            ("a fast leak", series(16, 2, |second| 40 * second), 400..=640),
            ("a leak of minutes", series(300, 2, |second| 2 * second), 300..=600),
            ("a leak of two days", series(48 * HOUR, 30, |second| 100 + second / 200), 430..=864),
            ("a leak in hourly steps", series(12 * HOUR, 30, |second| 70 * (second / HOUR)), 420..=840),
        ] {
            assert!(expected.contains(&series.growth()), "{case}: {}", series.growth());
        }
    }

    #[test]
    fn a_month_needs_few_samples() {
        assert!(series(30 * 24 * HOUR, 120, |second| second).0.len() < 200);
    }
}

//! Work queue counters and a latency histogram for one controller.

use jiff::SignedDuration;

/// Upper bounds of the histogram buckets, in seconds. They grow by a factor of ten, as in Kubernetes' work queues.
pub const BOUNDS: [f64; 8] = [1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 1e-1, 1.0, 10.0];

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Histogram {
    /// One bucket per bound, plus an overflow bucket. Counts are not cumulative.
    pub buckets: [u64; BOUNDS.len() + 1],
    pub sum_seconds: f64,
}

impl Histogram {
    /// A negative duration (the clock was set back) counts as zero.
    pub fn observe(&mut self, time: SignedDuration) {
        let seconds = time.as_secs_f64().max(0.0);
        let bucket = BOUNDS.iter().position(|bound| seconds <= *bound).unwrap_or(BOUNDS.len());
        if let Some(count) = self.buckets.get_mut(bucket) {
            *count += 1;
        }
        self.sum_seconds += seconds;
    }
}

/// Totals since process start, across leadership terms.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// Keys that became ready.
    pub adds: u64,
    /// Keys that were reconciled.
    pub plans: u64,
    /// Plans that contained at least one write.
    pub writing_plans: u64,
    /// Plans that panicked or had a failed write.
    pub retries: u64,
    /// Time from ready until planning starts.
    pub queued: Histogram,
    /// Time from the start of planning until the writes finish.
    pub worked: Histogram,
}

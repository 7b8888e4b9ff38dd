//! The cluster's Ingress and Gateway responses of the last minutes. The counts arrive with heartbeats, so every server
//! has them, in memory only.

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::fleet as pb;
use std::collections::BTreeMap;

/// The width of a bucket.
pub const BUCKET_MS: i64 = 250;
const RETAINED_MS: i64 = 10 * 60_000;
/// The time that nodes need to connect to a server that has just started.
const CONNECT_MS: i64 = 2000;
/// The longest time from a node's sample to its arrival. A later one is placed at its arrival.
const DELAY_MAX_MS: i64 = 1500;
/// Responses of a longer interval, such as a disconnection, cannot be placed in time and are dropped.
const INTERVAL_MAX_MS: i64 = 10_000;

pub struct Traffic {
    /// Requests and errors by the start of their bucket, in Unix milliseconds. Idle buckets are absent.
    buckets: Mutex<BTreeMap<i64, [f64; 2]>>,
    started_ms: i64,
}

/// The previous sample of one heartbeat stream, and its time on this server's clock.
#[derive(Default)]
pub struct Cursor(Option<(pb::Responses, i64)>);

impl Traffic {
    pub fn new(now_ms: i64) -> Traffic {
        Traffic { buckets: Mutex::default(), started_ms: now_ms }
    }

    /// The time from which this server has the counts.
    pub fn since_ms(&self, now_ms: i64) -> i64 {
        (self.started_ms + CONNECT_MS).max(now_ms - RETAINED_MS)
    }

    fn buckets(&self) -> MutexGuard<'_, BTreeMap<i64, [f64; 2]>> {
        self.buckets.lock()
    }

    /// Spreads the responses since the stream's previous sample evenly over the interval between the two.
    pub fn record(&self, cursor: &mut Cursor, sample: pb::Responses, now_ms: i64) {
        let Some((previous, previous_ms)) = cursor.0 else {
            cursor.0 = Some((sample, now_ms));
            return;
        };
        let interval_ms = i64::try_from(sample.at_ms.saturating_sub(previous.at_ms)).unwrap_or(i64::MAX);
        if interval_ms == 0 {
            return;
        }

        // Intervals follow each other without gaps or overlaps, although heartbeats carry them with varying delays.
        let to_ms =
            Some(previous_ms.saturating_add(interval_ms)).filter(|ms| (now_ms - DELAY_MAX_MS..now_ms).contains(ms));
        let to_ms = to_ms.unwrap_or(now_ms);
        cursor.0 = Some((sample, to_ms));

        // A new data plane process counts from zero.
        let previous = if sample.total < previous.total { pb::Responses::default() } else { previous };
        let counts = [sample.total - previous.total, sample.errors.saturating_sub(previous.errors)];
        if counts[0] == 0 || interval_ms > INTERVAL_MAX_MS {
            return;
        }

        let from_ms = to_ms - interval_ms;
        let mut buckets = self.buckets();
        for start in (from_ms - from_ms.rem_euclid(BUCKET_MS)..to_ms).step_by(BUCKET_MS as usize) {
            let share = (to_ms.min(start + BUCKET_MS) - from_ms.max(start)) as f64 / interval_ms as f64;
            let bucket = buckets.entry(start).or_default();
            for (sum, count) in bucket.iter_mut().zip(counts) {
                *sum += count as f64 * share;
            }
        }

        while buckets.first_key_value().is_some_and(|(start, _)| *start < now_ms - RETAINED_MS) {
            buckets.pop_first();
        }
    }

    /// Requests and errors of the buckets that start in `from_ms..to_ms`.
    pub fn sum(&self, from_ms: i64, to_ms: i64) -> [f64; 2] {
        let buckets = self.buckets();
        buckets
            .range(from_ms..to_ms.max(from_ms))
            .fold([0.0; 2], |sum, (_, bucket)| [sum[0] + bucket[0], sum[1] + bucket[1]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample is (arrival, the node's time, responses, errors). The result is the first four buckets.
    #[test]
    fn counts_become_buckets() {
        let check = |samples: &[(i64, u64, u64, u64)], expected: [[f64; 2]; 4]| {
            let traffic = Traffic::new(0);
            let mut cursor = Cursor::default();
            for &(now_ms, at_ms, total, errors) in samples {
                traffic.record(&mut cursor, pb::Responses { at_ms, total, errors }, now_ms);
            }
            assert_eq!([0, 250, 500, 750].map(|ms| traffic.sum(ms, ms + BUCKET_MS)), expected, "{samples:?}");
        };

        let empty = [0.0; 2];

        // The first sample is only a baseline.
        check(&[(0, 7, 900, 9)], [empty; 4]);
        check(&[(0, 0, 0, 0), (1000, 1000, 40, 4)], [[10.0, 1.0]; 4]);

        // Late and repeated samples do not distort a steady rate.
        let jittery = [(0, 0, 0, 0), (490, 250, 10, 0), (510, 500, 20, 0), (700, 500, 20, 0), (1200, 1000, 40, 0)];
        check(&jittery, [[10.0, 0.0]; 4]);
        check(&[(0, 0, 500, 5), (250, 250, 8, 1)], [[8.0, 1.0], empty, empty, empty]);
        check(&[(0, 0, 0, 0), (1000, u64::MAX, u64::MAX, 0)], [empty; 4]);
        check(&[(0, 0, 0, 0), (250, 250, 8, 0), (700_000, 500, 9, 0)], [empty; 4]);
    }
}

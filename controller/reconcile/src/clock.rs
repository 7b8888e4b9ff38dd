//! Saturating timestamp arithmetic. User-supplied values (`tolerationSeconds`, an event's `lastTimestamp`, condition
//! times) can be extreme and must not make a plan panic.

use jiff::{SignedDuration, Timestamp};

/// Returns `time + duration`, saturating at the limits of `Timestamp`.
pub fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(if duration.is_negative() { Timestamp::MIN } else { Timestamp::MAX })
}

/// The most by which the clocks of working machines differ.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// Whether the time of a past event was recorded by a clock that was ahead. Waiting for it could take years.
pub fn is_from_future(time: Timestamp, now: Timestamp) -> bool {
    time > after(now, SKEW_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saturates_at_timestamp_limits() {
        let check = |at: Timestamp, seconds: i64, expect: Timestamp| {
            assert_eq!(after(at, SignedDuration::from_secs(seconds)), expect, "{at} and {seconds} s");
        };
        let day = Timestamp::from_second(86_400).unwrap();
        check(Timestamp::UNIX_EPOCH, 86_400, day);
        check(day, -86_400, Timestamp::UNIX_EPOCH);
        check(day, i64::MAX, Timestamp::MAX);
        check(day, i64::MIN, Timestamp::MIN);
        check(Timestamp::MAX, 1, Timestamp::MAX);
    }
}

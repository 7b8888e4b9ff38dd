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
        let day = Timestamp::from_second(86_400).unwrap();
        for (start, seconds, expected) in [
            (Timestamp::UNIX_EPOCH, 86_400, day),
            (day, -86_400, Timestamp::UNIX_EPOCH),
            (day, i64::MAX, Timestamp::MAX),
            (day, i64::MIN, Timestamp::MIN),
            (Timestamp::MAX, 1, Timestamp::MAX),
        ] {
            assert_eq!(after(start, SignedDuration::from_secs(seconds)), expected, "{start} and {seconds} s");
        }
    }
}

//! Parses durations in flags and configuration files, written as in Go (`500ms`, `1m30s`, `12h`), or with days
//! of 24 hours and weeks (`1d12h`, `2w`).

use jiff::{SignedDuration, Span, SpanRelativeTo};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    #[error("{0:?} is not a duration; write for example 90s, 1m30s, 12h or 7d")]
    Syntax(String),
    #[error("{0:?} must not be negative")]
    Negative(String),
    #[error("{0:?} is too long")]
    TooLong(String),
    #[error("{0:?} is too short; use {1:?} or more")]
    TooShort(String, Duration),
}

/// Parses a duration with units. Its milliseconds fit in a `u64`.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let with_days = |_| text.parse::<Span>()?.to_duration(SpanRelativeTo::days_are_24_hours());
    let signed = text.parse::<SignedDuration>().or_else(with_days).map_err(|_| InvalidDuration::Syntax(text.into()))?;
    check_range(text, signed.try_into().map_err(|_| InvalidDuration::Negative(text.into()))?)
}

/// Like [`parse`], but a number without a unit means seconds.
pub fn parse_or_seconds(text: &str) -> Result<Duration, InvalidDuration> {
    text.parse().map_or_else(|_| parse(text), |seconds| check_range(text, Duration::from_secs(seconds)))
}

/// Like [`parse_or_seconds`], for a flag whose value is added to timestamps. It is never negative.
pub fn parse_signed(text: &str) -> Result<SignedDuration, InvalidDuration> {
    parse_or_seconds(text)?.try_into().map_err(|_| InvalidDuration::TooLong(text.into()))
}

/// For a flag that counts seconds: a number, or a duration with units, which is rounded up.
pub fn parse_whole_seconds<T: TryFrom<u64>>(text: &str) -> Result<T, InvalidDuration> {
    let with_units = |_| parse(text).map(|duration| duration.as_secs() + u64::from(duration.subsec_nanos() > 0));
    text.parse::<u64>().or_else(with_units)?.try_into().map_err(|_| InvalidDuration::TooLong(text.into()))
}

fn check_range(text: &str, duration: Duration) -> Result<Duration, InvalidDuration> {
    u64::try_from(duration.as_millis()).map(|_| duration).map_err(|_| InvalidDuration::TooLong(text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, millis) in
            [("5m0s", 300_000), ("1.5s", 1500), ("500ms", 500), ("0s", 0), ("100000h", 360_000_000_000)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }

        for (text, hours) in [("1d", 24), ("1d12h", 36), ("2w", 336)] {
            assert_eq!(parse_signed(text), Ok(SignedDuration::from_hours(hours)), "{text}");
        }

        for (text, seconds) in [("90", Some(90_u8)), ("2m", Some(120)), ("1500ms", Some(2)), ("5m", None), ("-1", None)]
        {
            assert_eq!(parse_whole_seconds(text).ok(), seconds, "{text}");
        }

        for text in ["-1d", "1mo", "1y", "-1s", "5", "soon", "", "9223372036854775807s"] {
            assert!(parse(text).is_err(), "{text}");
        }

        assert_eq!(parse_or_seconds("5"), Ok(Duration::from_secs(5)));
        assert!(parse_or_seconds("18446744073709551615").is_err());
    }
}

//! Parses durations in flags and configuration files, written as in Go: `500ms`, `1m30s`, `12h`.

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    #[error("{0:?} is not a duration; write for example 90s, 1m30s or 12h")]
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
    let signed: jiff::SignedDuration = text.parse().map_err(|_| InvalidDuration::Syntax(text.into()))?;
    checked(text, signed.try_into().map_err(|_| InvalidDuration::Negative(text.into()))?)
}

/// Like [`parse`], but a number without a unit means seconds.
pub fn parse_or_seconds(text: &str) -> Result<Duration, InvalidDuration> {
    text.parse().map_or_else(|_| parse(text), |seconds| checked(text, Duration::from_secs(seconds)))
}

fn checked(text: &str, duration: Duration) -> Result<Duration, InvalidDuration> {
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
        for text in ["-1s", "5", "soon", "", "9223372036854775807s"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse_or_seconds("5"), Ok(Duration::from_secs(5)));
        assert!(parse_or_seconds("18446744073709551615").is_err());
    }
}

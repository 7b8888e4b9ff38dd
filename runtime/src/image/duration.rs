//! Parser for Go durations (time.ParseDuration), as used by Dockerfiles and credential providers: `1m30s`, `500ms`,
//! `1.5h`.

use std::time::Duration;

const UNITS: [(&str, f64); 7] =
    [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];

/// Returns `None` for an invalid duration.
pub fn read(text: &str) -> Option<Duration> {
    let mut rest = match text {
        "" => return None,
        "0" => "",
        text => text,
    };

    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|character: char| !character.is_ascii_digit() && character != '.')?;
        let number: f64 = rest[..digits].parse().ok()?;
        let after = &rest[digits..];
        let unit = after.find(|character: char| character.is_ascii_digit()).unwrap_or(after.len());
        seconds += number * UNITS.iter().find(|(name, _)| *name == &after[..unit])?.1;
        rest = &after[unit..];
    }

    // Capped at about a century.
    (0.0..=3.2e9).contains(&seconds).then(|| Duration::from_nanos((seconds * 1e9).round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_with_units() {
        for (text, expected) in [
            ("30s", Some(30_000)),
            ("1m30s", Some(90_000)),
            ("1.5h", Some(5_400_000)),
            ("1ms", Some(1)),
            ("0s", Some(0)),
            ("0", Some(0)),
            ("30", None),
            ("", None),
            ("s", None),
            ("1x", None),
            ("99999999999999h", None),
        ] {
            assert_eq!(read(text), expected.map(Duration::from_millis), "{text}");
        }
    }
}

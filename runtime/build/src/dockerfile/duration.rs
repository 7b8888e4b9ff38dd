//! Parses the durations of the Dockerfile `HEALTHCHECK` instruction.

use std::time::Duration;

/// Returns `None` for an invalid duration or one below the minimum of a millisecond. Zero selects the default.
pub fn read(text: &str) -> Option<Duration> {
    skiff_runtime::image::duration::read(text).filter(|time| time.is_zero() || *time >= Duration::from_millis(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonzero_durations_below_a_millisecond_are_rejected() {
        assert_eq!(["1ms", "1us", "0s"].map(read), [Some(Duration::from_millis(1)), None, Some(Duration::ZERO)]);
    }
}

//! The times of a health check, which has a shortest one.

use std::time::Duration;

/// None for what is no time, or less than a millisecond, which a health check cannot keep to.
pub fn read(text: &str) -> Option<Duration> {
    skiff_runtime::image::duration::read(text).filter(|time| *time >= Duration::from_millis(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times() {
        assert_eq!(["1ms", "1us", "0s"].map(read), [Some(Duration::from_millis(1)), None, None]);
    }
}

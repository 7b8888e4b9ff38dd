//! The `Retry-After` header of an ACME server that rate-limits or is unavailable (RFC 8555, section 6.6). The ACME
//! library drops it, so the HTTP client records it.

use http::{HeaderMap, StatusCode};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::sync::Arc;

/// Let's Encrypt's longest rate limit window. A wrong header must not stop renewals permanently.
const WAIT_MAX: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The deadline from the latest such response. Clones share it.
#[derive(Clone, Default)]
pub struct RetryAfter(Arc<Mutex<Option<Timestamp>>>);

impl RetryAfter {
    pub fn record(&self, status: StatusCode, headers: &HeaderMap, now: Timestamp) {
        if let (429 | 503, Some(wait)) = (status.as_u16(), parse(headers, now)) {
            *self.0.lock() = Some(now + wait.clamp(SignedDuration::ZERO, WAIT_MAX));
        }
    }

    pub fn take(&self) -> Option<Timestamp> {
        self.0.lock().take()
    }
}

/// Seconds or an HTTP date (RFC 9110, section 10.2.3).
pub fn parse(headers: &HeaderMap, now: Timestamp) -> Option<SignedDuration> {
    let value = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.trim();
    let date = || Some(jiff::fmt::rfc2822::parse(value).ok()?.timestamp().duration_since(now));
    value.parse().ok().map(SignedDuration::from_secs).or_else(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_seconds_and_dates_of_rate_limits() {
        for (status, value, expected) in [
            (429, "7200", Some(7200)),
            (503, "Thu, 01 Jan 1970 03:00:00 GMT", Some(10_800)),
            (429, "99999999999", Some(WAIT_MAX.as_secs())),
            (429, "soon", None),
            (200, "3", None),
        ] {
            let retry_after = RetryAfter::default();
            let headers = HeaderMap::from_iter([(http::header::RETRY_AFTER, value.parse().unwrap())]);
            retry_after.record(StatusCode::from_u16(status).unwrap(), &headers, Timestamp::UNIX_EPOCH);
            assert_eq!(retry_after.take().map(Timestamp::as_second), expected, "{status} {value}");
        }
    }
}

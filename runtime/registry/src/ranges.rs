//! Byte range headers: `Range` for pulls (RFC 9110, 14.2) and `Content-Range` for pushes (the distribution
//! specification's `START-END` form).

use std::ops::Range;

/// Parses a `Range` header for a blob of `length` bytes. `None` means the entire blob, also for multiple ranges, which
/// servers may ignore.
///
/// # Errors
/// Fails if the range is unsatisfiable.
pub fn parse_range(header: Option<&str>, length: u64) -> Result<Option<Range<u64>>, ()> {
    let Some((first, last)) = header.and_then(|text| text.trim().strip_prefix("bytes=")?.split_once('-')) else {
        return Ok(None);
    };

    let first = first.trim();
    let last = last.trim();
    let number = |text: &str| text.parse::<u64>().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let range = match (number(first), number(last)) {
        (Some(first), None) if last.is_empty() => first..length,
        (Some(first), Some(last)) if first <= last => first..length.min(last.saturating_add(1)),
        (None, Some(count)) if first.is_empty() => length.saturating_sub(count)..length,
        _ => return Ok(None),
    };
    if range.is_empty() { Err(()) } else { Ok(Some(range)) }
}

/// Parses `Content-Range` into a chunk's offset and length.
pub fn parse_content_range(header: &str) -> Option<(u64, u64)> {
    let text = header.trim().trim_start_matches("bytes").trim_start_matches(['=', ' ']);
    let (first, last) = text.split('/').next()?.split_once('-')?;
    let first: u64 = first.trim().parse().ok()?;
    let last: u64 = last.trim().parse().ok()?;
    Some((first, last.checked_sub(first)?.checked_add(1)?))
}

/// Formats an upload's progress for the `Range` header. An empty range cannot be expressed, so it is `0-0`, as in other
/// registries.
pub fn received_range(bytes: u64) -> String {
    format!("0-{}", bytes.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_range_header() {
        let check = |header: Option<&str>, expected: Result<Option<Range<u64>>, ()>| {
            assert_eq!(parse_range(header, 10), expected, "{header:?}");
        };

        check(None, Ok(None));
        check(Some("bytes=0-3"), Ok(Some(0..4)));
        check(Some("bytes=4-"), Ok(Some(4..10)));
        check(Some("bytes=4-99"), Ok(Some(4..10)));
        check(Some("bytes=-3"), Ok(Some(7..10)));
        check(Some("bytes=-30"), Ok(Some(0..10)));
        check(Some("bytes=10-"), Err(()));
        check(Some("bytes=-0"), Err(()));
        check(Some("bytes=3-2"), Ok(None));
        check(Some("bytes=0-1,4-5"), Ok(None));
        check(Some("bytes=+1-2"), Ok(None));
        check(Some("lines=0-3"), Ok(None));
        check(Some("bytes=0-18446744073709551615"), Ok(Some(0..10)));

        assert_eq!(parse_range(Some("bytes=0-"), 0), Err(()));
    }

    #[test]
    fn parses_content_range_header() {
        for (header, expected) in [
            ("0-9", Some((0, 10))),
            ("bytes 10-19/20", Some((10, 10))),
            ("bytes=10-19", Some((10, 10))),
            ("9-0", None),
            ("x", None),
            ("0-18446744073709551615", None),
        ] {
            assert_eq!(parse_content_range(header), expected, "{header}");
        }

        assert_eq!(
            (received_range(0), received_range(1), received_range(10)),
            ("0-0".into(), "0-0".into(), "0-9".into())
        );
    }
}

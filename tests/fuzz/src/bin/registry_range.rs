//! The registry's `Range` and `Content-Range` headers.

#![no_main]

#[path = "../../../../runtime/registry/src/ranges.rs"]
mod ranges;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|header: &str| {
    for length in [0, 1, 1000, u64::MAX] {
        if let Ok(Some(range)) = ranges::parse_range(Some(header), length) {
            assert!(range.start < range.end && range.end <= length);
        }
    }
    assert!(ranges::parse_content_range(header).is_none_or(|(_, length)| length > 0));
});

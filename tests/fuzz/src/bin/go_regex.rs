//! A regular expression in Go's syntax, and on the next line a text to search.

#![no_main]

#[path = "../../../../proto/api/src/go_regex/mod.rs"]
mod go_regex;

use libfuzzer_sys::fuzz_target;

/// As in CEL. Larger patterns only take longer to compile.
const SIZE_MAX: u64 = 20_000;

fuzz_target!(|input: &str| {
    let (pattern, text) = input.split_once('\n').unwrap_or((input, "aé 1"));
    let parsed = go_regex::Parsed::new(pattern).ok().filter(|parsed| parsed.size() <= SIZE_MAX);
    let Some(Ok(regex)) = parsed.map(go_regex::Parsed::compile) else { return };

    let matches = regex.find_all(text, 100);
    assert_eq!(regex.is_match(text), !matches.is_empty());
    assert!(matches.iter().all(|found| text.contains(found)));
});

//! NGINX and HAProxy snippets. No harmless text may hide a restriction that follows it.

#![no_main]

#[path = "../../../../proto/routing/src/snippets.rs"]
mod snippets;

use libfuzzer_sys::fuzz_target;
use snippets::{is_harmless_for_haproxy, is_harmless_for_nginx};

fuzz_target!(|text: &str| {
    assert!(!is_harmless_for_nginx(text) || !is_harmless_for_nginx(&format!("{text}\ndeny all;")));
    assert!(!is_harmless_for_haproxy(&format!("{text}\nhttp-request deny")));
});

//! The rules of Traefik's routers. None may turn into a match for every request.

#![no_main]

#[path = "../../../../cli/compose/src/traefik/rule.rs"]
mod rule;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    for found in rule::parse(text).unwrap_or_default() {
        assert!(found.host.is_some() || found.path.is_some());
    }
});

//! The `WWW-Authenticate` header of another registry.

#![no_main]

#[path = "../../../../runtime/oci/src/registry/challenge.rs"]
mod challenge;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|header: &str| {
    let Some(challenge) = challenge::Challenge::read(header) else { return };
    assert!(!challenge.realm.is_empty());

    // The realm stands in for the URL of a redirect.
    if let Ok(url) = challenge.realm.parse() {
        assert!(challenge.scopes(&url, "web", "pull")[0].ends_with(":pull"));
    }
});

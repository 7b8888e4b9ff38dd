//! The version of the running binary.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Records the binary's version. Only the root package knows the commit, so that a commit rebuilds no library.
pub fn set_version(version: &'static str) {
    let _ = VERSION.set(version);
}

/// The binary's version and commit, such as `0.2.0+41769933`.
pub fn version() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}

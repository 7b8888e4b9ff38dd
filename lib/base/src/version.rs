//! The version of the running binary, and the order of releases.

use std::fmt;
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

/// The major, minor and patch number of a version. Commits have no order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u32, pub u32, pub u32);

impl Release {
    /// The oldest release that works fully beside this one. An older machine keeps its pods, and can be upgraded or
    /// removed as lost.
    pub const PREVIOUS: Release = Release(0, 5, 0);

    /// Parses a version such as `0.4.0+340bf618`.
    pub fn parse(version: &str) -> Option<Release> {
        let mut numbers = version.split(['.', '+', '-']).map(str::parse);
        Some(Release(numbers.next()?.ok()?, numbers.next()?.ok()?, numbers.next()?.ok()?))
    }

    /// The error for work that a machine of this release cannot take part in.
    pub fn upgrade_first(self, machine: &str) -> String {
        format!("{machine} runs an older release, {self}, so upgrade first: run `skiff upgrade`")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_higher_number_is_a_later_release() {
        for (version, other, expected) in [
            ("0.5.0+00000000", "0.4.0+ffffffff", true),
            ("0.10.0+unknown", "0.9.1", true),
            ("1.0.0-rc1+00000000", "0.9.0", true),
            ("0.4.0+99999999", "0.4.0+11111111", false),
            ("0.4.0", "0.4.1", false),
            ("", "0.4.0", false),
        ] {
            assert_eq!(Release::parse(version) > Release::parse(other), expected, "{version} and {other}");
        }
    }
}

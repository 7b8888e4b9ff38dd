//! A secret string that is redacted in `Debug` output.

use std::fmt;
use std::str::FromStr;

/// A token or a key, as text.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Redacted(pub String);

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl FromStr for Redacted {
    type Err = std::convert::Infallible;
    fn from_str(text: &str) -> Result<Redacted, Self::Err> {
        Ok(Redacted(text.to_owned()))
    }
}

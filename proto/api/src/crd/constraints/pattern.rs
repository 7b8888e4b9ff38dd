//! Regex `pattern` constraint for strings in a CRD schema.

use crate::go_regex::GoRegex;
use std::sync::OnceLock;

/// A pattern that is compiled on first use.
#[derive(Debug)]
pub struct Pattern {
    pub text: Box<str>,
    compiled: OnceLock<Option<GoRegex>>,
}

impl Pattern {
    pub fn new(text: &str) -> Pattern {
        Pattern { text: text.into(), compiled: OnceLock::new() }
    }

    /// The compile error, if the pattern is invalid.
    pub fn problem(&self) -> Option<String> {
        GoRegex::new(&self.text).err()
    }

    /// Whether it matches somewhere in `text`. An invalid pattern matches everything: only a CRD that another release
    /// accepted can have one.
    pub fn is_match(&self, text: &str) -> bool {
        self.compiled.get_or_init(|| GoRegex::new(&self.text).ok()).as_ref().is_none_or(|regex| regex.is_match(text))
    }
}

//! Size-limited regular expressions for route matching, written by tenants and run on every node.
//!
//! Servers revalidate all routes on each batch of changes, so they only parse a pattern and compute its size. A node
//! compiles it on first use. Matching time is proportional to the pattern size times the input length.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};

skiff_types::message_error! {
    /// A regular expression of a route that cannot be compiled.
    InvalidPattern
}

const TEXT_BYTES_MAX: usize = 1024;
/// Maximum pattern size with repetitions expanded.
const STEPS_MAX: usize = 1000;
/// Far more than [`STEPS_MAX`] needs, so that nodes can compile every pattern that servers accept.
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// DFA cache size per thread and pattern.
const CACHE_BYTES_MAX: usize = 128 << 10;

/// A byte-oriented regex that must match the entire input. Clones share the compiled form.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pattern {
    text: String,
    #[serde(skip)]
    compiled: Arc<OnceLock<Option<Regex>>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Pattern {
    /// Validates a pattern. The error is the reason for rejecting it.
    pub fn new(text: &str) -> Result<Pattern, InvalidPattern> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes").into());
        }
        // Parse it unanchored first, because `a)|(b` would escape the anchoring group.
        if steps(&parse(text)?) > STEPS_MAX {
            return Err(format!("it has more than {STEPS_MAX} steps with its repetitions expanded").into());
        }
        parse(&anchored(text))?;
        Ok(Pattern { text: text.into(), compiled: Arc::default() })
    }

    pub fn is_match(&self, input: &[u8]) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(input))
    }

    /// The text of a capture group, if the pattern and the group match.
    pub fn group<'i>(&self, input: &'i [u8], number: usize) -> Option<&'i [u8]> {
        Some(self.regex()?.captures(input)?.get(number)?.as_bytes())
    }

    fn regex(&self) -> Option<&Regex> {
        let compiled = self.compiled.get_or_init(|| {
            let mut builder = RegexBuilder::new(&anchored(&self.text));
            builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX).build().ok()
        });
        compiled.as_ref()
    }
}

fn anchored(text: &str) -> String {
    format!(r"\A(?:{text})\z")
}

fn parse(text: &str) -> Result<Hir, String> {
    let read = ParserBuilder::new().unicode(false).utf8(false).build().parse(text);
    // The earlier lines only quote the pattern with a caret.
    read.map_err(|error| error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").into())
}

fn steps(part: &Hir) -> usize {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(bytes) => bytes.0.len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len().div_ceil(8).max(1),
        HirKind::Class(Class::Unicode(class)) => 8 * class.ranges().len().max(1),
        HirKind::Capture(group) => steps(&group.sub).saturating_add(1),
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1);
            steps(&repetition.sub).saturating_mul(times as usize).saturating_add(1)
        }
        HirKind::Concat(all) | HirKind::Alternation(all) => all.iter().map(steps).fold(0, usize::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_entire_input_and_rejects_oversized_patterns() {
        let check = |text: &str, input: &str, expect: Result<bool, &str>| {
            let found = Pattern::new(text).map(|pattern| pattern.is_match(input.as_bytes()));
            match expect {
                Ok(expect) => assert_eq!(found, Ok(expect), "{text} {input}"),
                Err(part) => assert!(found.as_ref().is_err_and(|why| why.0.contains(part)), "{text}: {found:?}"),
            }
        };
        check(r"/v\d+", "/v12", Ok(true));
        check(r"/v\d+", "/v12/x", Ok(false));
        check("a|b", "ab", Ok(false));
        check("(?i)^a.*$", "Aü", Ok(true));
        check("(?m)a$", "a\nb", Ok(false));
        check("(a*)*b", &"a".repeat(10_000), Ok(false));
        // The largest accepted patterns must compile.
        check(r"\w{1,999}", "a", Ok(true));
        check("(?u).{1,41}", "ü", Ok(true));
        check("a)|(b", "", Err("unopened group"));
        check("(?x)a#", "", Err("unclosed group"));
        check("(?=a)", "", Err("look-around"));
        check("((a{999}){999}){999}", "", Err("steps"));
        check(&"a".repeat(2000), "", Err("longer"));
    }
}

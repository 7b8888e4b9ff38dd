//! Size-limited regular expressions for route matching, written by tenants and run on every node.
//!
//! Servers revalidate all routes on each batch of changes, so they only parse a pattern and compute its size. A node
//! compiles it on first use. Matching time is proportional to the pattern size times the input length.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Range;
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
/// A search of more steps gets a cache of its own, so that it leaves no memory behind.
const CACHED_STEPS_MAX: usize = 100_000;
/// Compiling a pattern takes about as long as matching this many bytes at its slowest.
const COMPILE_BYTES: usize = 100;

/// A byte-oriented regex that must match the entire input. Clones share the compiled form.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Pattern {
    text: Arc<str>,
    shape: Shape,
    compiled: Arc<OnceLock<Option<Regex>>>,
}

/// What determines the cost of a search.
#[derive(Debug, Clone, Default)]
struct Shape {
    /// Every match begins with these bytes, in either case.
    prefix: Arc<[u8]>,
    steps: usize,
    groups: usize,
}

impl Shape {
    fn of(pattern: &Hir) -> Shape {
        let mut prefix = Vec::new();
        extend_prefix(pattern, &mut prefix);
        Shape { prefix: prefix.into(), steps: steps(pattern), groups: pattern.properties().explicit_captures_len() }
    }
}

/// For a pattern that a server has validated. An invalid one matches nothing.
impl From<String> for Pattern {
    fn from(text: String) -> Pattern {
        let shape = parse(&text).map(|pattern| Shape::of(&pattern)).unwrap_or_default();
        Pattern { text: text.into(), shape, compiled: Arc::default() }
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.text.to_string()
    }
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
        let shape = Shape::of(&parse(text)?);
        if shape.steps > STEPS_MAX {
            return Err(format!("it has more than {STEPS_MAX} steps with its repetitions expanded").into());
        }
        parse(&anchor(text))?;
        Ok(Pattern { text: text.into(), shape, compiled: Arc::default() })
    }

    pub fn is_match(&self, input: &[u8]) -> bool {
        self.regex_for(input).is_some_and(|regex| regex.is_match(input))
    }

    /// The byte range of each capture group, which is empty if the group does not match.
    pub fn groups(&self, input: &[u8]) -> Vec<Range<usize>> {
        let Some(groups) = self.regex_for(input).and_then(|regex| regex.captures(input)) else { return Vec::new() };
        groups.iter().map(|group| group.map_or(0..0, |group| group.range())).collect()
    }

    /// An upper bound on the work of [`Pattern::is_match`].
    pub fn match_steps(&self, input: &[u8]) -> usize {
        let Shape { prefix, steps, .. } = &self.shape;
        if !self.has_prefix(input) {
            return 1 + prefix.len() / 8;
        }

        let compile_steps = if self.compiled.get().is_none() { steps * COMPILE_BYTES } else { 0 };
        compile_steps + steps + steps.saturating_sub(prefix.len()) * (input.len() - prefix.len())
    }

    /// The same for [`Pattern::groups`], where each step copies the offsets of the groups.
    pub fn group_steps(&self, input: &[u8]) -> usize {
        self.match_steps(input).saturating_mul(1 + self.shape.groups / 8)
    }

    fn has_prefix(&self, input: &[u8]) -> bool {
        input.get(..self.shape.prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(&self.shape.prefix))
    }

    /// `None` if the input cannot match.
    fn regex_for(&self, input: &[u8]) -> Option<Cow<'_, Regex>> {
        if !self.has_prefix(input) {
            return None;
        }

        let compiled = self.compiled.get_or_init(|| {
            let mut builder = RegexBuilder::new(&anchor(&self.text));
            builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX).build().ok()
        });
        let regex = compiled.as_ref()?;
        Some(if self.shape.steps * input.len() > CACHED_STEPS_MAX {
            Cow::Owned(regex.clone())
        } else {
            Cow::Borrowed(regex)
        })
    }
}

fn anchor(text: &str) -> String {
    format!(r"\A(?:{text})\z")
}

fn parse(text: &str) -> Result<Hir, String> {
    let parsed = ParserBuilder::new().unicode(false).utf8(false).build().parse(text);
    // The earlier lines only quote the pattern with a caret.
    parsed.map_err(|error| error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").into())
}

/// Appends the literal beginning of `part`, and returns whether that is all of it.
fn extend_prefix(part: &Hir, prefix: &mut Vec<u8>) -> bool {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => {}
        HirKind::Literal(bytes) => prefix.extend(&bytes.0),
        HirKind::Class(Class::Bytes(class)) => {
            let mut bytes = class.iter().flat_map(|range| range.start()..=range.end());
            let letter = bytes.next().filter(|first| bytes.all(|other| other.eq_ignore_ascii_case(first)));
            prefix.extend(letter);
            return letter.is_some();
        }
        HirKind::Capture(group) => return extend_prefix(&group.sub, prefix),
        HirKind::Concat(parts) => return parts.iter().all(|part| extend_prefix(part, prefix)),
        _ => return false,
    }
    true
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
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(steps).fold(0, usize::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_input_with_the_literal_beginning_costs_steps() {
        for (text, prefix) in [("(?i)^/(ap)i/v[0-9]", "/API/V"), ("/ab?c", "/a"), ("/a|b", ""), ("/(a+)b", "/")] {
            assert_eq!(*Pattern::new(text).unwrap().shape.prefix, *prefix.as_bytes(), "{text}");
        }

        let pattern = Pattern::from("a.*a[a-z]{200}".to_owned());
        assert_eq!(pattern.match_steps(&[b'b'; 8000]), 1);
        assert!(pattern.match_steps(&[b'a'; 8000]) > 200 * 8000);
    }

    #[test]
    fn matches_entire_input_and_rejects_oversized_patterns() {
        let check = |text: &str, input: &str, expected: Result<bool, &str>| {
            let found = Pattern::new(text).map(|pattern| pattern.is_match(input.as_bytes()));
            match expected {
                Ok(expected) => assert_eq!(found, Ok(expected), "{text} {input}"),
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

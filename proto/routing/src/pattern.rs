//! Regular expressions that tenants write and every node runs.
//!
//! The servers judge all routes anew for each batch of news, so they only read an expression and count its size; a node compiles it once, when a request first meets it.
//! Matching takes time in proportion to that size and to the text, whatever both are.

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
/// With all repetitions written out.
const STEPS_MAX: usize = 1000;
/// Far more than [`STEPS_MAX`] come to, so that nodes can compile all that the servers take.
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// What one thread remembers of one expression.
const CACHE_BYTES_MAX: usize = 128 << 10;

/// An expression that must fit the whole of a text, byte by byte. Copies share what was compiled.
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
    /// The error says why it is refused.
    pub fn new(text: &str) -> Result<Pattern, InvalidPattern> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes").into());
        }
        // By itself first: `a)|(b` would break out of what is put around it.
        if steps(&parse(text)?) > STEPS_MAX {
            return Err(format!("with its repetitions written out it has more than {STEPS_MAX} steps").into());
        }
        parse(&anchored(text))?;
        Ok(Pattern { text: text.into(), compiled: Arc::default() })
    }

    pub fn fits(&self, whole: &[u8]) -> bool {
        let compiled = self.compiled.get_or_init(|| {
            let mut builder = RegexBuilder::new(&anchored(&self.text));
            builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX).build().ok()
        });
        compiled.as_ref().is_some_and(|regex| regex.is_match(whole))
    }
}

fn anchored(text: &str) -> String {
    format!(r"\A(?:{text})\z")
}

fn parse(text: &str) -> Result<Hir, String> {
    let read = ParserBuilder::new().unicode(false).utf8(false).build().parse(text);
    // The lines before the last draw the expression with a mark under it.
    read.map_err(|error| error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").into())
}

fn steps(part: &Hir) -> usize {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(bytes) => bytes.0.len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len().div_ceil(8).max(1),
        HirKind::Class(Class::Unicode(class)) => 8 * class.ranges().len().max(1),
        HirKind::Capture(group) => steps(&group.sub).saturating_add(1),
        HirKind::Repetition(again) => {
            let times = again.max.unwrap_or(again.min).max(1);
            steps(&again.sub).saturating_mul(times as usize).saturating_add(1)
        }
        HirKind::Concat(all) | HirKind::Alternation(all) => all.iter().map(steps).fold(0, usize::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_fits_the_whole_or_is_refused() {
        let check = |text: &str, whole: &str, expect: Result<bool, &str>| {
            let found = Pattern::new(text).map(|pattern| pattern.fits(whole.as_bytes()));
            match expect {
                Ok(expect) => assert_eq!(found, Ok(expect), "{text} {whole}"),
                Err(part) => assert!(found.as_ref().is_err_and(|why| why.0.contains(part)), "{text}: {found:?}"),
            }
        };
        check(r"/v\d+", "/v12", Ok(true));
        check(r"/v\d+", "/v12/x", Ok(false));
        check("a|b", "ab", Ok(false));
        check("(?i)^a.*$", "Aü", Ok(true));
        check("(?m)a$", "a\nb", Ok(false));
        check("(a*)*b", &"a".repeat(10_000), Ok(false));
        // The largest that are taken can be compiled.
        check(r"\w{1,999}", "a", Ok(true));
        check("(?u).{1,41}", "ü", Ok(true));
        check("a)|(b", "", Err("unopened group"));
        check("(?x)a#", "", Err("unclosed group"));
        check("(?=a)", "", Err("look-around"));
        check("((a{999}){999}){999}", "", Err("steps"));
        check(&"a".repeat(2000), "", Err("longer"));
    }
}

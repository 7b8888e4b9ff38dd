//! Regular expressions with Go `regexp` syntax, for CRD patterns and CEL. Matching takes linear time.

mod alphabet;
mod syntax;

use alphabet::Alphabet;
use regex_automata::meta;
use regex_syntax::hir::{Class, Hir, HirKind};
use std::borrow::Cow;

/// The longest pattern. The parser expands each Unicode class to kilobytes.
const PATTERN_BYTES_MAX: usize = 32 << 10;

/// A parsed pattern, whose size is known before it is compiled.
pub struct Parsed {
    hir: Hir,
    alphabet: Option<Alphabet>,
}

#[derive(Clone, Debug)]
pub struct GoRegex {
    regex: meta::Regex,
    alphabet: Option<Alphabet>,
}

impl Parsed {
    pub fn new(pattern: &str) -> Result<Parsed, String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes"));
        }
        // The lines before the last show the translation, which the user did not write.
        let cause = |text: String| text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
        let hir = regex_syntax::parse(&syntax::translate(pattern)).map_err(|error| cause(error.to_string()))?;
        let alphabet = Alphabet::of(&hir);
        Ok(Parsed { hir: alphabet.as_ref().map(|alphabet| alphabet.rewrite(&hir)).unwrap_or(hir), alphabet })
    }

    /// The number of characters and classes, with repetitions expanded.
    pub fn size(&self) -> u64 {
        size(&self.hir)
    }

    pub fn compile(self) -> Result<GoRegex, String> {
        let regex = meta::Builder::new().build_from_hir(&self.hir);
        let regex = regex.map_err(|_| "the pattern is too large with its repetitions expanded")?;
        Ok(GoRegex { regex, alphabet: self.alphabet })
    }
}

impl GoRegex {
    pub fn new(pattern: &str) -> Result<GoRegex, String> {
        Parsed::new(pattern)?.compile()
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&*self.rewrite(text))
    }

    /// The first `limit` matches.
    pub fn find_all(&self, text: &str, limit: usize) -> Vec<String> {
        let rewritten = self.rewrite(text);

        // Both texts have the same number of characters, but not of bytes.
        let mut original = text.chars();
        let mut offset = 0;
        let original_text = |found: regex_automata::Match| {
            let skipped = rewritten[offset..found.start()].chars().count();
            offset = found.end();
            original.by_ref().take(skipped).for_each(drop);
            original.by_ref().take(rewritten[found.range()].chars().count()).collect()
        };

        self.regex.find_iter(&*rewritten).take(limit).map(original_text).collect()
    }

    fn rewrite<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match &self.alphabet {
            Some(alphabet) if !text.is_ascii() => {
                text.chars().map(|character| alphabet.representative(character)).collect()
            }
            _ => Cow::Borrowed(text),
        }
    }
}

fn size(hir: &Hir) -> u64 {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => 1,
        HirKind::Literal(literal) => literal.0.len() as u64,
        HirKind::Class(Class::Unicode(class)) => 1 + class.ranges().len() as u64 / 4,
        HirKind::Repetition(repeat) => {
            size(&repeat.sub).saturating_mul(u64::from(repeat.max.unwrap_or(repeat.min).max(1)))
        }
        HirKind::Capture(group) => size(&group.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(size).fold(1, u64::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        // A pattern, a text that matches, and one that does not.
        for (pattern, matching, non_matching) in [
            ("^[a-z]+$", "abc", "aBc"),
            ("b", "abc", "ac"),
            (r"^\d+$", "12", "\u{0663}"),
            (r"^[\w.-]+$", "a_b.c-1", "\u{e9}"),
            (r"^[^\s]+$", "a\u{a0}b", "a b"),
            (r"^\S+$", "ab", "a\tb"),
            (r"\bcat\b", "\u{e9}cat sat", "scat"),
            ("^[[]$", "[", "]"),
            ("^[]a]+$", "a]", "b"),
            ("^[^]a]+$", "b", "]"),
            ("^[a&&b~~]+$", "a&b~", "c"),
            ("^[[:alpha:][:^ascii:]]+$", "ab\u{e9}", "1"),
            (r"^[+--]+$", "+,-", "."),
            (r"^[--/]+$", "-./", ","),
            (r"^[a-c-e]+$", "b-e", "d"),
            (r"^(\/[^\/\0]+)+$", "/a/b", "/a\0"),
            (r"^\<a\>\ \_$", "<a> _", "a"),
            (r"^[\w-.]+@([\w-]+\.)+[\w-]{2,4}$", "a.b-c@d-e.org", "a,b@c.org"),
            (r"^[\s-x]+$", " -x", "a"),
            ("^{{.*}}$", "{{ a }}", "{ a }"),
            ("^a{b}{2}$", "a{b}}", "a{b}"),
            ("^a{,2}b{01}$", "a{,2}b{01}", "aab"),
            ("^(ab){1,}[0-9]{3}$", "abab123", "123"),
            (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$", "Gr\u{fc}\u{df}e \u{4e16}\u{754c} \u{663}", "\u{1f600}"),
            (r"^[\pL\pN]{1,1000}$", "\u{3b1}1", "\u{20ac}"),
            (r"^\p{^Greek}\P{^Greek}$", "a\u{3b1}", "\u{3b1}a"),
            (r"^[^\p{Cs}\x{D800}-\x{DFFF}]$", "\u{e000}", ""),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"\Q(a", "(a", "a"),
            ("^[[:alnum:]-.]{1,1000}$", "a-.", ","),
            (r"^(?i)[a-z\_]+\z", "A_b", "a\n"),
            ("(?i)^\u{e9}\u{3b1}+$", "\u{c9}\u{391}", "\u{e8}\u{3b1}"),
            (r"^[\040-\176]+\12\x41$", " ~\nA", "\t\nA"),
            ("^(?P<1st>a)(?<x>b)(?P<x>c)$", "abc", "ab"),
            ("^\u{e9}.\u{4e16}$", "\u{e9}\u{1f600}\u{4e16}", "\u{e8}a\u{4e16}"),
        ] {
            let regex = GoRegex::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert_eq!((regex.is_match(matching), regex.is_match(non_matching)), (true, false), "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for pattern in [
            "(a",
            "[a",
            "[a-",
            "[]",
            "[z-a]",
            r"[a-\d]",
            r"\1",
            "a\\",
            r"\p{Nope}",
            r"\p",
            "(?=a)",
            "((a{1000}){1000}){1000}",
        ] {
            assert!(GoRegex::new(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn matches_are_cut_from_the_original_text() {
        let regex = GoRegex::new(r"\pL+").unwrap();
        assert_eq!(regex.find_all("\u{1f600}\u{4e16}\u{754c} a\u{3b1}, z", 2), ["\u{4e16}\u{754c}", "a\u{3b1}"]);
    }
}

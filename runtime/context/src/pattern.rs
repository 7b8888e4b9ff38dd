//! Glob patterns (`*`, `?`, `[...]`) for paths and variable values, compiled to regular expressions so that matching
//! takes linear time.
//!
//! Sources: Go's `path/filepath.Match`, which the Dockerfile reference cites, and its section "`.dockerignore` files"
//! for `**`.

use std::iter::Peekable;
use std::str::Chars;

/// Checked before a result is built, because `${a//?/$a}` squares a value's length.
const INSERTED_BYTES_MAX: usize = 1 << 20;

/// A pattern for a relative path.
#[derive(Debug, Clone)]
pub enum PathPattern {
    /// A literal name, the common case.
    Exact(Vec<u8>),
    /// A pattern with wildcards.
    Glob(regex::bytes::Regex),
}

/// Matches one non-slash character or one non-ASCII byte.
const ANY_CHARACTER: &str = r"(?:[^/]|(?-u:[\x80-\xff]))";

impl PathPattern {
    /// Compiles a pattern. With `is_recursive`, `**` matches zero or more directories; otherwise it equals `*`.
    ///
    /// # Errors
    /// Fails if the pattern is invalid.
    pub fn new(text: &str, is_recursive: bool) -> Result<PathPattern, String> {
        if !is_pattern(text) {
            return Ok(PathPattern::Exact(text.into()));
        }

        let mut expression = String::from("(?s)^");
        let mut chars = text.chars().peekable();
        while let Some(character) = chars.next() {
            match character {
                '*' if is_recursive && chars.next_if_eq(&'*').is_some() => {
                    chars.next_if_eq(&'/');
                    expression.push_str(if chars.peek().is_none() { "(?-u:.)*" } else { "(?:(?-u:.)*/)?" });
                }
                '*' => expression.push_str("(?-u:[^/])*"),
                '?' => expression.push_str(ANY_CHARACTER),
                '[' => push_class(&mut chars, &mut expression).ok_or_else(|| format!("{text:?} has an unclosed ["))?,
                '\\' => push_literal(chars.next().unwrap_or('\\'), &mut expression),
                character => push_literal(character, &mut expression),
            }
        }
        expression.push('$');

        let compiled = regex::bytes::Regex::new(&expression);
        compiled.map(PathPattern::Glob).map_err(|_| format!("{text:?} is not a valid pattern, or is too long"))
    }

    /// Whether the pattern matches the entire path.
    pub fn matches(&self, path: &[u8]) -> bool {
        match self {
            PathPattern::Exact(name) => name == path,
            PathPattern::Glob(expression) => expression.is_match(path),
        }
    }
}

/// Whether a text contains glob characters.
pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '[', '\\'])
}

fn push_literal(character: char, expression: &mut String) {
    expression.push_str(&regex::escape(character.encode_utf8(&mut [0; 4])));
}

/// Translates `[a-z]` or `[^a-z]`, after the bracket.
fn push_class(chars: &mut Peekable<Chars<'_>>, expression: &mut String) -> Option<()> {
    expression.push('[');
    if chars.next_if_eq(&'^').is_some() {
        expression.push_str("^/");
    }

    let mut is_empty = true;
    loop {
        match chars.next()? {
            ']' if !is_empty => break,
            '-' if !is_empty && chars.peek() != Some(&']') => expression.push('-'),
            '\\' => push_literal(chars.next()?, expression),
            // Escape a literal hyphen and other characters that are special in a regex class.
            character if character.is_ascii_punctuation() => expression.extend(['\\', character]),
            character => expression.push(character),
        }
        is_empty = false;
    }

    expression.push(']');
    Some(())
}

/// Which end of a value a pattern removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// The shortest (`#`) or longest (`##`) prefix.
    Front { longest: bool },
    /// The shortest (`%`) or longest (`%%`) suffix.
    Back { longest: bool },
}

/// Removes a matching prefix or suffix.
pub fn cut(value: &str, pattern: &str, cut: Cut) -> Result<String, String> {
    let reversed = |text: &str| text.chars().rev().collect::<String>();
    let (longest, is_suffix) = match cut {
        Cut::Front { longest } => (longest, false),
        Cut::Back { longest } => (longest, true),
    };

    let mut parts = shell_to_regex(pattern, longest);
    if is_suffix {
        // Reversing turns the shortest suffix into the first match.
        parts.reverse();
    }

    let expression = compile(&format!("^(?:{})", parts.concat()), pattern)?;
    let text = if is_suffix { reversed(value) } else { value.to_owned() };
    let rest = expression.find(&text).map_or(text.as_str(), |matched| &text[matched.end()..]);
    Ok(if is_suffix { reversed(rest) } else { rest.to_owned() })
}

/// Replaces the first match or all matches.
pub fn replace(value: &str, pattern: &str, replacement: &str, replace_all: bool) -> Result<String, String> {
    let expression = compile(&shell_to_regex(pattern, true).concat(), pattern)?;
    if replace_all && expression.find_iter(value).count().saturating_mul(replacement.len()) > INSERTED_BYTES_MAX {
        return Err(format!("the replacements have more than {INSERTED_BYTES_MAX} bytes"));
    }
    Ok(expression.replacen(value, usize::from(!replace_all), regex::NoExpand(replacement)).into_owned())
}

fn compile(expression: &str, pattern: &str) -> Result<regex::Regex, String> {
    regex::Regex::new(&format!("(?s){expression}")).map_err(|_| format!("{pattern:?} is too long for a pattern"))
}

/// Translates a shell pattern into regex fragments.
fn shell_to_regex(pattern: &str, longest: bool) -> Vec<String> {
    let mut parts = Vec::new();
    let mut chars = pattern.chars();
    while let Some(character) = chars.next() {
        let mut part = String::new();
        match character {
            '*' => part.push_str(if longest { ".*" } else { ".*?" }),
            '?' => part.push('.'),
            '\\' => push_literal(chars.next().unwrap_or('\\'), &mut part),
            character => push_literal(character, &mut part),
        }
        parts.push(part);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_cannot_square_a_value() {
        let value = "x".repeat(2000);
        assert!(replace(&value, "?", &value, true).is_err());
        assert_eq!(replace(&value, "?", &value, false).unwrap().len(), 3999);
    }

    #[test]
    fn glob_patterns_match_paths() {
        for (pattern, path, shallow, deep) in [
            ("a.txt", "a.txt", true, true),
            ("a.txt", "abtxt", false, false),
            ("*.txt", "b.txt", true, true),
            ("*.txt", "d/b.txt", false, false),
            ("**/*.txt", "d/e/b.txt", false, true),
            ("**/*.txt", "b.txt", false, true),
            ("**/*.txt", "d/b.txt", true, true),
            ("d/**", "d/e/f", false, true),
            ("a**/b", "a/x/b", false, true),
            ("te?p", "temp", true, true),
            ("te?p", "teäp", true, true),
            ("te?p", "te/p", false, false),
            ("arr[[]0].txt", "arr[0].txt", true, true),
            ("[a-c]x", "bx", true, true),
            ("[^a-c]x", "bx", false, false),
            ("[^a]x", "/x", false, false),
            ("[a\\-z]", "-", true, true),
            ("[]a]", "]", true, true),
            ("\\*", "*", true, true),
            ("\\*", "x", false, false),
            ("a(b)+", "a(b)+", true, true),
        ] {
            let matches = |deep| PathPattern::new(pattern, deep).unwrap().matches(path.as_bytes());
            assert_eq!((matches(false), matches(true)), (shallow, deep), "{pattern} {path}");
        }

        assert!(PathPattern::new("[a", false).is_err());
        assert!(PathPattern::new("*", false).unwrap().matches(b"\xff\n"));
    }

    #[test]
    fn patterns_trim_and_replace_parts_of_values() {
        let check = |value: &str, pattern: &str, mode: Cut, expected: &str| {
            assert_eq!(cut(value, pattern, mode).unwrap(), expected, "{value} {pattern} {mode:?}");
        };

        check("foobarbaz", "f*b", Cut::Front { longest: false }, "arbaz");
        check("foobarbaz", "f*b", Cut::Front { longest: true }, "az");
        check("foobarbaz", "b*", Cut::Back { longest: false }, "foobar");
        check("foobarbaz", "b*", Cut::Back { longest: true }, "foo");
        check("foobarbaz", "x", Cut::Back { longest: true }, "foobarbaz");
        check("a.b.tar", ".?ar", Cut::Back { longest: false }, "a.b");
        check("a*b", "a\\*", Cut::Front { longest: false }, "b");

        for (value, pattern, replacement, all, expected) in [
            ("foobarbaz", "ba", "fo", false, "fooforbaz"),
            ("foobarbaz", "ba", "$0", true, "foo$0r$0z"),
            ("foobarbaz", "b?r", "", false, "foobaz"),
        ] {
            assert_eq!(replace(value, pattern, replacement, all).unwrap(), expected);
        }
    }
}

//! Variable expansion and quote removal in Dockerfile instructions.
//!
//! Source: Dockerfile reference, "Environment replacement".

use skiff_context::pattern::{Cut, cut, replace};
use std::iter::Peekable;
use std::str::Chars;

/// Limit on the expanded size of one instruction. A variable that references itself twice doubles with each line.
const VALUES_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting of `${a:-${b:-...}}`.
const DEPTH_MAX: usize = 50;

type Text<'t> = Peekable<Chars<'t>>;

/// Expands the words of one instruction, all with the same variable values.
pub struct Expander<'a> {
    escape: char,
    value: &'a dyn Fn(&str) -> Option<String>,
    /// The remaining expansion budget in bytes.
    budget: usize,
    depth: usize,
}

/// How quotes and escapes are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Quotes and escapes are interpreted and removed.
    Word,
    /// Quotes are literal; only `$` and the escape character can be escaped.
    Document,
    /// Escapes are preserved for the pattern matcher.
    Pattern,
}

impl<'a> Expander<'a> {
    /// `value` looks up a variable.
    pub fn new(escape: char, value: &'a dyn Fn(&str) -> Option<String>) -> Expander<'a> {
        Expander { escape, value, budget: VALUES_BYTES_MAX, depth: 0 }
    }

    /// Expands a word and removes its quotes.
    ///
    /// # Errors
    /// Fails on an unterminated quote or brace, an unknown substitution, an unset required variable (`${x:?message}`),
    /// or an exceeded limit.
    pub fn word(&mut self, text: &str) -> Result<String, String> {
        self.expand_until(&mut text.chars().peekable(), None, Mode::Word)
            .map_err(|message| format!("{message} in {text:?}"))
    }

    /// Expands a here-document, preserving its quotes.
    ///
    /// # Errors
    /// As for [`Expander::word`].
    pub fn document(&mut self, text: &str) -> Result<String, String> {
        self.expand_until(&mut text.chars().peekable(), None, Mode::Document)
    }

    fn expand_until(&mut self, text: &mut Text<'_>, stop: Option<char>, mode: Mode) -> Result<String, String> {
        let mut out = String::new();
        loop {
            match text.next() {
                None if stop.is_none() => return Ok(out),
                None => return Err(format!("a {} is missing", stop.unwrap_or_default())),
                Some(character) if Some(character) == stop => return Ok(out),
                Some('$') => out.push_str(&self.variable(text)?),
                Some('\'') if mode != Mode::Document => read_single_quoted(text, &mut out)?,
                Some('"') if mode != Mode::Document => self.double_quoted(text, &mut out)?,
                Some(character) if character == self.escape => match (mode, text.next()) {
                    (Mode::Document, Some(next)) if next != '$' && next != character => out.extend([character, next]),
                    (Mode::Pattern, Some(next)) => out.extend(['\\', next]),
                    (_, next) => out.extend(next),
                },
                Some(character) => out.push(character),
            }
        }
    }

    fn double_quoted(&mut self, text: &mut Text<'_>, out: &mut String) -> Result<(), String> {
        loop {
            match text.next() {
                None => return Err("a \" is missing".into()),
                Some('"') => return Ok(()),
                Some('$') => out.push_str(&self.variable(text)?),
                Some(character) if character == self.escape => match text.next() {
                    Some(next) if next == '"' || next == '$' || next == character => out.push(next),
                    next => out.extend(std::iter::once(character).chain(next)),
                },
                Some(character) => out.push(character),
            }
        }
    }

    /// Expands the text after a `$`.
    fn variable(&mut self, text: &mut Text<'_>) -> Result<String, String> {
        if text.next_if_eq(&'{').is_some() {
            self.depth += 1;
            if self.depth > DEPTH_MAX {
                return Err(format!("more than {DEPTH_MAX} substitutions are nested"));
            }
            let value = self.expand_braces(text);
            self.depth -= 1;
            return self.charge(value?);
        }

        let name = read_name(text);
        if name.is_empty() {
            return Ok("$".into());
        }
        let value = (self.value)(&name).unwrap_or_default();
        self.charge(value)
    }

    fn charge(&mut self, value: String) -> Result<String, String> {
        let message = || format!("the variables expand to more than {VALUES_BYTES_MAX} bytes");
        self.budget = self.budget.checked_sub(value.len()).ok_or_else(message)?;
        Ok(value)
    }

    /// Expands `${name}` and its variants, after the brace.
    fn expand_braces(&mut self, text: &mut Text<'_>) -> Result<String, String> {
        let name = read_name(text);
        if name.is_empty() {
            return Err("${ is not followed by a name".into());
        }

        let raw_value = (self.value)(&name);
        // With a colon, an empty value counts as unset.
        let has_colon = text.next_if_eq(&':').is_some();
        let value = raw_value.clone().filter(|value| !has_colon || !value.is_empty());
        let is_doubled = |text: &mut Text<'_>, character| text.next_if_eq(&character).is_some();

        match text.next() {
            Some('}') if !has_colon => Ok(raw_value.unwrap_or_default()),
            Some('-') => {
                let word = self.expand_until(text, Some('}'), Mode::Word)?;
                Ok(value.unwrap_or(word))
            }
            Some('+') => {
                let word = self.expand_until(text, Some('}'), Mode::Word)?;
                Ok(value.map(|_| word).unwrap_or_default())
            }
            Some('?') => {
                let word = self.expand_until(text, Some('}'), Mode::Word)?;
                value.ok_or_else(|| format!("{name} must be set{}{word}", if word.is_empty() { "" } else { ": " }))
            }
            Some(operator @ ('#' | '%')) if !has_colon => {
                let longest = is_doubled(text, operator);
                let pattern = self.expand_until(text, Some('}'), Mode::Pattern)?;
                let side = if operator == '#' { Cut::Front { longest } } else { Cut::Back { longest } };
                cut(&raw_value.unwrap_or_default(), &pattern, side)
            }
            Some('/') if !has_colon => {
                let replace_all = is_doubled(text, '/');
                let pattern = self.expand_until(text, Some('/'), Mode::Pattern)?;
                let replacement = self.expand_until(text, Some('}'), Mode::Word)?;
                replace(&raw_value.unwrap_or_default(), &pattern, &replacement, replace_all)
            }
            _ => Err(format!("there is no such substitution of {name}")),
        }
    }
}

fn read_single_quoted(text: &mut Text<'_>, out: &mut String) -> Result<(), String> {
    loop {
        match text.next() {
            None => return Err("a ' is missing".into()),
            Some('\'') => return Ok(()),
            Some(character) => out.push(character),
        }
    }
}

/// Reads a name, a number, or a special shell parameter, which has no value here.
fn read_name(text: &mut Text<'_>) -> String {
    let mut name = String::new();
    match text.peek() {
        Some(character) if character.is_ascii_digit() => {
            name.extend(std::iter::from_fn(|| text.next_if(char::is_ascii_digit)))
        }
        Some(character) if character.is_alphabetic() || *character == '_' => {
            name.extend(std::iter::from_fn(|| {
                text.next_if(|character| character.is_alphanumeric() || *character == '_')
            }));
        }
        Some('@' | '*' | '?' | '!' | '#' | '-' | '$') => name.extend(text.next()),
        _ => {}
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(name: &str) -> Option<String> {
        match name {
            "foo" => Some("/bar".into()),
            "empty" => Some(String::new()),
            "str" => Some("foobarbaz".into()),
            "big" => Some("x".repeat(400 << 10)),
            _ => None,
        }
    }

    #[test]
    fn expands_variables_in_words() {
        let check = |text: &str, expected: &str| {
            assert_eq!(Expander::new('\\', &value).word(text), Ok(expected.to_owned()), "{text}");
        };

        check("$foo", "/bar");
        check("${foo}_x", "/bar_x");
        check("$foo_x.", ".");
        check("$unset", "");
        check(r"\$foo \${foo}", "$foo ${foo}");
        check("'$foo'", "$foo");
        check(r#""a $foo \" \n \\""#, r#"a /bar " \n \"#);
        check(r"Rex\ The\ Dog", "Rex The Dog");
        check("5$ $", "5$ $");
        check("$1x$?", "x");
        check("pa$$foo", "pafoo");

        for (text, expected) in [
            ("${unset:-a b}", "a b"),
            ("${empty:-w}", "w"),
            ("${empty-w}", ""),
            ("${unset-w}", "w"),
            ("${foo:+w}", "w"),
            ("${empty:+w}", ""),
            ("${empty+w}", "w"),
            ("${unset:-${foo}/x}", "/bar/x"),
            ("${unset:-'}'}", "}"),
            ("${str#f*b}", "arbaz"),
            ("${str##f*b}", "az"),
            ("${str%b*}", "foobar"),
            ("${str%%b*}", "foo"),
            ("${str/ba/fo}", "fooforbaz"),
            ("${str//ba/fo}", "fooforfoz"),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn documents_keep_their_quotes() {
        let expanded = Expander::new('\\', &value).document("a \"$foo\" '$foo' \\$foo \\n \\\\");
        assert_eq!(expanded.as_deref(), Ok("a \"/bar\" '/bar' $foo \\n \\"));
    }

    #[test]
    fn reports_expansion_errors() {
        let check = |text: &str, expected: &str| {
            let message = Expander::new('\\', &value).word(text).err().unwrap_or_default();
            assert!(message.contains(expected), "{}: {message}", &text[..text.len().min(40)]);
        };

        check("'a", "a ' is missing");
        check("\"a", "a \" is missing");
        check("${foo", "no such substitution");
        check("${foo:-a", "a } is missing");
        check("${}", "not followed by a name");
        check("${foo^^}", "no such substitution");
        check("${unset:?give it}", "unset must be set: give it");
        check("$big$big$big", "more than 1048576 bytes");
        check(&"${a:-".repeat(100_000), "are nested");
    }
}

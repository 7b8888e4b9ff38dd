//! Variable interpolation, and the format of `.env` files.

pub mod document;
pub mod stored;
pub mod trace;

use anyhow::{Context as _, bail, ensure};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Bounds the recursion for `${A:-${B:-...}}`.
const DEPTH_MAX: usize = 32;
/// Bounds one value, which a line such as `A=$A$A` doubles. No object can hold a larger one.
const VALUE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default)]
pub struct Variables {
    pub values: BTreeMap<String, String>,
    /// The variables that were used without a value or a default.
    pub unset: RefCell<BTreeSet<String>>,
    /// The project's `.env`, if imported variables take its place.
    pub replaced_file: Option<PathBuf>,
    /// Clones share it.
    pub trace: Rc<RefCell<trace::Trace>>,
}

fn name_length(text: &str) -> usize {
    let end = text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_').unwrap_or(text.len());
    if text.starts_with(|character: char| character.is_ascii_digit()) { 0 } else { end }
}

/// The index of the brace that closes an expression whose opening brace is before `text`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    let balanced = text.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    });
    balanced.or_else(|| text.rfind('}'))
}

impl Variables {
    /// Replaces `$NAME`, `${NAME}` with its modifiers, and `$$`.
    pub fn interpolate(&self, text: &str) -> anyhow::Result<String> {
        self.expand(text, &[], 0)
    }

    /// `earlier` supplies the variables that `self` lacks.
    fn expand(&self, mut text: &str, earlier: &[(String, String)], depth: usize) -> anyhow::Result<String> {
        ensure!(depth < DEPTH_MAX, "variables are nested more than {DEPTH_MAX} deep");
        let mut out = String::new();

        while let Some((before, rest)) = text.split_once('$') {
            out += before;
            let length = name_length(rest);
            text = if let Some(inner) = rest.strip_prefix('{') {
                let end = closing_brace(inner).context("`${` is not closed; write `$$` for a dollar sign")?;
                out += &self.evaluate(&inner[..end], earlier, depth)?;
                &inner[end + 1..]
            } else if length > 0 {
                out += &self.evaluate(&rest[..length], earlier, depth)?;
                &rest[length..]
            } else {
                out.push('$');
                rest.strip_prefix('$').unwrap_or(rest)
            };
            ensure!(out.len() <= VALUE_BYTES_MAX, "a value expands to more than 4 MiB; mount it as a file instead");
        }
        Ok(out + text)
    }

    fn evaluate(&self, expression: &str, earlier: &[(String, String)], depth: usize) -> anyhow::Result<String> {
        let (name, modifier) = expression.split_at(name_length(expression));
        let value =
            self.values.get(name).or_else(|| earlier.iter().rfind(|(key, _)| key == name).map(|(_, value)| value));
        self.trace.borrow_mut().refer(name, value, !modifier.is_empty());

        let (operator, value) = match modifier.strip_prefix(':') {
            Some(operator) => (operator, value.filter(|value| !value.is_empty())),
            None => (modifier, value),
        };

        let operand = || self.expand(&operator[1..], earlier, depth + 1);
        match (operator.chars().next(), value) {
            _ if name.is_empty() => bail!("`${{` needs a variable name; write `$$` for a dollar sign"),
            (Some('-'), None) | (Some('+'), Some(_)) => operand(),
            (Some('-' | '?'), Some(value)) => Ok(value.clone()),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) if self.replaced_file.is_some() => {
                bail!("set the variable {name} with `skiff compose env set` or in the environment ({})", operand()?)
            }
            (Some('?'), None) => bail!("set the variable {name} in .env or the environment ({})", operand()?),
            _ if !modifier.is_empty() => bail!("${{{name}...}} has an unknown modifier; use :- - :? ? :+ or +"),
            (_, Some(value)) => Ok(value.clone()),
            (_, None) => {
                self.unset.borrow_mut().insert(name.to_owned());
                Ok(String::new())
            }
        }
    }

    /// Reads an env file. With `is_raw`, quotes and dollar signs have no meaning.
    pub fn read_file(&self, path: &Path, is_raw: bool) -> anyhow::Result<Vec<(String, String)>> {
        let text = skiff_base::text::read(path).with_context(|| format!("reading {}", path.display()))?;
        self.parse(&text, is_raw).with_context(|| path.display().to_string())
    }

    /// Errors quote no text, because it may be a password.
    fn parse(&self, text: &str, is_raw: bool) -> anyhow::Result<Vec<(String, String)>> {
        let mut text = text.replace("\r\n", "\n");
        // Some editors end each line with a carriage return alone.
        if text.matches('\r').count() > text.trim_end().matches('\n').count() {
            text = text.replace('\r', "\n");
        }

        let mut found = Vec::new();
        let mut rest = text.trim_start();

        while let Some(line) = rest.lines().next() {
            let number = || format!("line {}", 1 + text[..text.len() - rest.len()].matches('\n').count());
            let end = line.find(['=', ':']).unwrap_or(line.len());
            let name = line[..end].strip_prefix("export ").unwrap_or(&line[..end]).trim();
            let mut after = &rest[line.len()..];
            if !line.starts_with('#') {
                let is_name = !name.is_empty()
                    && name.chars().all(|character| character.is_alphanumeric() || "_.-[]".contains(character));
                ensure!(is_name, "{} is not NAME=VALUE", number());
                let mut value = self.values.get(name).cloned();
                if end < line.len() && is_raw {
                    value = Some(line[end + 1..].to_owned());
                } else if end < line.len() {
                    let earlier = std::mem::take(&mut self.trace.borrow_mut().pending);
                    let (parsed, remainder) = self.value(&rest[end + 1..], &found).with_context(number)?;
                    self.trace.borrow_mut().derive(name, earlier);
                    value = Some(parsed);
                    after = remainder;
                }
                found.extend(value.map(|value| (name.to_owned(), value)));
            }
            rest = after.trim_start();
        }
        Ok(found)
    }

    /// Parses the value at the start of `text`, and returns the text after it.
    fn value<'t>(&self, text: &'t str, earlier: &[(String, String)]) -> anyhow::Result<(String, &'t str)> {
        let text = text.trim_start_matches([' ', '\t']);
        let Some(quote) = text.chars().next().filter(|character| matches!(character, '"' | '\'')) else {
            let line = text.lines().next().unwrap_or_default();
            let value = line.split(" #").next().unwrap_or_default().trim_end();
            return Ok((self.expand(value, earlier, 0)?, &text[line.len()..]));
        };

        let mut value = String::new();
        let mut characters = text[1..].chars();
        while let Some(character) = characters.next() {
            if character == quote {
                return Ok((if quote == '"' { self.expand(&value, earlier, 0)? } else { value }, characters.as_str()));
            }

            let escaped = if character == '\\' { characters.next() } else { None };
            match escaped {
                None => value.push(character),
                Some(escaped) if escaped == quote => value.push(quote),
                Some('n') if quote == '"' => value.push('\n'),
                Some('r') if quote == '"' => value.push('\r'),
                Some('t') if quote == '"' => value.push('\t'),
                Some('\\') if quote == '"' => value.push('\\'),
                Some('$') if quote == '"' => value.push_str("$$"),
                Some(other) => value.extend(['\\', other]),
            }
        }
        bail!("the quote is not closed")
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    fn variables() -> Variables {
        Variables { values: [("A", "a"), ("E", "")].map(|(k, v)| (k.into(), v.into())).into(), ..Default::default() }
    }

    #[test]
    fn every_kind_of_line_end_gives_the_same_variables() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "# note\nX=1\nY=\"two\nlines\"\n".replace('\n', end);
            let expected = [("X", "1"), ("Y", "two\nlines")].map(|(name, value)| (name.to_owned(), value.to_owned()));

            assert_eq!(variables().parse(&text, false).unwrap(), expected, "{end:?}");
        }
    }

    #[test]
    fn a_value_cannot_double_without_end() {
        let double = |value, _| Variables::default().expand("$A$A", &[("A".into(), value)], 0);

        assert_eq!((0..10).try_fold("x".to_owned(), double).unwrap().len(), 1024);
        assert!((0..24).try_fold("x".to_owned(), double).is_err());
    }

    #[test]
    fn interpolates_defaults_alternatives_and_escapes() {
        let check = |text, expected| assert_eq!(variables().interpolate(text).unwrap(), expected, "{text}");
        check("$A-${A}x $$A $$$A", "a-ax $A $a");
        check("${E:-d} ${E-d} ${U-d} ${A:-d}", "d  d a");
        check("${A:+x} ${E:+x} ${E+x} ${U+x}", "x  x ");
        check("${U:-${V:-$A}} ${U:-{\"k\":1}} ${A:-${U:?unused}}", "a {\"k\":1} a");
        check("5$ $1 $(date) ä$", "5$ $1 $(date) ä$");

        for bad in ["${A", "${}", "${A/a/b}", "${A:}", "${E:?}", "${U?x}", &"${U:-".repeat(99)] {
            assert!(variables().interpolate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn parses_env_files() {
        let check = |text, expected: &[&str]| {
            let found = variables().parse(text, false).unwrap();
            assert_eq!(found.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>(), expected, "{text}");
        };

        check("# c\r\n\r\nexport X = 1 # c\r\nY=a#b  \r\nZ=\r\nA\r\nU\r\n", &["X=1", "Y=a#b", "Z=", "A=a"]);
        check("X='$A\\n' # c\nY=\"$A\\n\\$A\\\"\"\nZ=$X", &["X=$A\\n", "Y=a\n$A\"", "Z=$A\\n"]);
        check("X=\"1\r\n2\"\r\nURL=http://h:1/?a=b\nY: 2", &["X=1\n2", "URL=http://h:1/?a=b", "Y=2"]);
        assert_eq!(variables().parse("X=\"$A\"", true).unwrap()[0].1, "\"$A\"");

        let error = |text| format!("{:#}", variables().parse(text, false).unwrap_err());
        assert_eq!(error("X=1\nmy secret\n"), "line 2 is not NAME=VALUE");
        assert_eq!(error("\nX=\"secret\n"), "line 2: the quote is not closed");
    }
}

//! Tokenizes an instruction into flags and words, preserving quotes and escapes, and parses the JSON form.

/// Splits at unquoted, unescaped whitespace, preserving quotes and escapes.
pub fn split(text: &str, escape: char) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.chars();

    while let Some(character) = chars.next() {
        match quote {
            None if character.is_whitespace() => {
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                continue;
            }
            None if character == '"' || character == '\'' => quote = Some(character),
            Some(open) if character == open => quote = None,
            _ => {}
        }

        word.push(character);
        // Single quotes disable escapes.
        if character == escape && quote != Some('\'') {
            word.extend(chars.next());
        }
    }

    if !word.is_empty() {
        words.push(word);
    }
    words
}

/// Splits off the first word.
pub fn first(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    let end = text.find(char::is_whitespace).unwrap_or(text.len());
    (&text[..end], text[end..].trim_start())
}

/// Splits off leading flags (`--name=value`, `--name`), without their dashes. `--` ends the flags.
pub fn flags(text: &str, escape: char) -> (Vec<(String, Option<String>)>, &str) {
    let mut flags = Vec::new();
    let mut rest = text.trim_start();
    while rest.starts_with("--") {
        let Some(word) = split(rest, escape).into_iter().next() else { break };
        rest = rest[word.len()..].trim_start();
        let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) else { break };
        flags.push(match flag.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (flag.to_owned(), None),
        });
    }
    (flags, rest)
}

/// Removes the quotes from the value of a flag that is not expanded.
pub fn unquoted(value: &str) -> String {
    value.replace(['"', '\''], "")
}

/// Parses a JSON array of strings. Returns `None` for shell form, and an error for an array with other values.
pub fn json(text: &str) -> Option<Result<Vec<String>, String>> {
    if !text.trim_start().starts_with('[') {
        return None;
    }
    let values: Vec<serde_json::Value> = serde_json::from_str(text).ok()?;
    let words = values.into_iter().map(|value| match value {
        serde_json::Value::String(word) => Ok(word),
        other => Err(format!("{other} is not a string: every word of the JSON form needs double quotes")),
    });
    Some(words.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_at_unquoted_whitespace() {
        let check = |text: &str, expected: &[&str]| assert_eq!(split(text, '\\'), expected, "{text:?}");
        check(" a  b\t", &["a", "b"]);
        check(r#"a="b c" 'd e'f g\ h"#, &[r#"a="b c""#, "'d e'f", r"g\ h"]);
        check(r#""a\" b" c"#, &[r#""a\" b""#, "c"]);
        check(r"'a\' b", &[r"'a\'", "b"]);
        check("\"open a", &["\"open a"]);
        check("a\\", &["a\\"]);
    }

    #[test]
    fn flags_come_first() {
        let check = |text: &str, expected: &[(&str, Option<&str>)], expected_remainder: &str| {
            let (flags, remainder) = flags(text, '\\');
            let flags: Vec<_> = flags.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
            assert_eq!((flags.as_slice(), remainder), (expected, expected_remainder), "{text:?}");
        };

        check("--from=a --link b --c", &[("from", Some("a")), ("link", None)], "b --c");
        check("--a=\"x y\" z", &[("a", Some("\"x y\""))], "z");
        check("-- --b", &[], "--b");
        check("a", &[], "a");
        check("", &[], "");
    }

    #[test]
    fn distinguishes_exec_form_from_shell_form() {
        let check = |text: &str, expected: Option<Result<Vec<&str>, ()>>| {
            let parsed = json(text).map(|parsed| parsed.map_err(drop));
            assert_eq!(
                parsed,
                expected.map(|e| e.map(|words| words.into_iter().map(String::from).collect())),
                "{text:?}"
            );
        };

        check(r#" ["a", "b c"] "#, Some(Ok(vec!["a", "b c"])));
        check("[]", Some(Ok(vec![])));
        check("[1]", Some(Err(())));
        check("[ -f x ] && y", None);
        check("['a']", None);
        check("a", None);
    }
}

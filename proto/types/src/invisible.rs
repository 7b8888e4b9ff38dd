//! Handles the characters that break YAML and that an editor does not show.

use std::borrow::Cow;

/// Replaces each CR that ends a line alone with LF. YAML allows it, but Skiff splits documents and counts lines by LF.
pub fn normalize_line_ends(text: &str) -> Cow<'_, str> {
    if text.split('\r').skip(1).all(|rest| rest.starts_with('\n')) {
        return text.into();
    }
    text.replace("\r\n", "\n").replace('\r', "\n").into()
}

/// A character that stands where YAML needs a plain space or none, as after copying from a web page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FalseSpace {
    /// From 1.
    pub line: usize,
    pub character: char,
}

impl std::fmt::Display for FalseSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, fix) = match self.character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "replace it with a plain space"),
            character if character.is_whitespace() => ("a Unicode space", "replace it with a plain space"),
            _ => ("a zero-width character", "delete it"),
        };
        write!(f, "the line has {name} (U+{:04X}), which YAML reads as text; {fix}", u32::from(self.character))
    }
}

fn is_false_space(character: char) -> bool {
    (character.is_whitespace() && !character.is_ascii())
        || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// The first one in the indentation, in a key, or after a dash or a key's colon. Values and block scalars may have any.
pub fn find_false_space(text: &str) -> Option<FalseSpace> {
    let mut block_parent = None;

    for (index, line) in normalize_line_ends(text.trim_start_matches('\u{feff}')).lines().enumerate() {
        let content = line.trim_start_matches([' ', '-']);
        let indentation = line.len() - line.trim_start_matches(' ').len();
        if line.trim_matches(' ').is_empty() || block_parent.is_some_and(|parent| indentation > parent) {
            continue;
        }

        let last_word = line.split(" #").next().unwrap_or_default().split_ascii_whitespace().next_back();
        let header = last_word
            .unwrap_or_default()
            .trim_end_matches(|character: char| matches!(character, '+' | '-' | '1'..='9'));
        let parent = if content.contains(':') { line.len() - content.len() } else { indentation };
        block_parent = matches!(header, "|" | ">").then_some(parent);

        let after_key = content
            .trim_start_matches(|character: char| character.is_ascii_alphanumeric() || "_./-".contains(character));
        let suspect = match after_key.strip_prefix(':') {
            Some(value) => value.trim_start_matches(' ').chars().next(),
            None if after_key.len() == content.len() => content.chars().next(),
            None => after_key.chars().next().filter(|_| after_key.trim_start_matches(is_false_space).starts_with(':')),
        };
        if let Some(character) = suspect.filter(|character| is_false_space(*character)) {
            return Some(FalseSpace { line: index + 1, character });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_cr_ends_a_line() {
        for (text, expect) in [("a\rb\r", "a\nb\n"), ("a\r\nb\rc\n", "a\nb\nc\n"), ("a\r\nb\n", "a\r\nb\n")] {
            assert_eq!(normalize_line_ends(text), expect);
        }
    }

    #[test]
    fn finds_false_spaces_only_in_the_structure() {
        for (text, line) in [
            ("a: b\nname:~web", Some(2)),
            ("a:\r~~b: c", Some(2)),
            ("a:\n  -~b", Some(2)),
            ("a:\n  - b:~c", Some(2)),
            ("a~: b", Some(1)),
            ("a: ~b", Some(1)),
            ("a:~\n  b: c", Some(1)),
            ("a: |\n  b:~c\nd:~e", Some(3)),
            ("- a: >-\n    b:~c\n  d:~e", Some(3)),
            ("- | # text\n  ~b", None),
            ("a: 10~km\nb: \"~\"\n# c:~d\n- 10~km", None),
        ] {
            for character in ['\u{a0}', '\u{2003}', '\u{200b}'] {
                let found = find_false_space(&text.replace('~', &character.to_string()));
                assert_eq!(found, line.map(|line| FalseSpace { line, character }), "{text:?}");
            }
        }
    }
}

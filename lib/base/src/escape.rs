//! Escapes text for logs and terminals, where a tenant's control characters could forge lines or send commands.

use std::fmt::Write as _;

/// Escapes are written as in JSON, such as `\u001b`, so that a JSON document keeps its value.
pub trait Escape {
    /// The text as part of one line. Line breaks and tabs become spaces.
    fn one_line(&self) -> String;

    /// The text with its own line breaks and tabs.
    fn printable(&self) -> String;
}

impl Escape for str {
    fn one_line(&self) -> String {
        self.replace(['\n', '\r', '\t'], " ").printable()
    }

    fn printable(&self) -> String {
        let mut escaped = String::with_capacity(self.len());
        for character in self.chars() {
            if needs_escape(character) {
                write!(escaped, "\\u{:04x}", u32::from(character)).expect("a String accepts any text");
            } else {
                escaped.push(character);
            }
        }
        escaped
    }
}

fn needs_escape(character: char) -> bool {
    // Unicode's line and paragraph separators, and the characters that reorder the text after them.
    let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');

    changes_layout || (character.is_control() && !matches!(character, '\n' | '\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text() {
        for (text, one_line, printable) in [
            ("é 日本 \\n", "é 日本 \\n", "é 日本 \\n"),
            ("a\nb\tc", "a b c", "a\nb\tc"),
            ("a\rb", "a b", "a\\u000db"),
            ("\u{1b}[2J\0", "\\u001b[2J\\u0000", "\\u001b[2J\\u0000"),
            ("\u{9b}\u{85}\u{7f}", "\\u009b\\u0085\\u007f", "\\u009b\\u0085\\u007f"),
            ("a\u{2028}\u{202e}b", "a\\u2028\\u202eb", "a\\u2028\\u202eb"),
        ] {
            assert_eq!(text.one_line(), one_line);
            assert_eq!(text.printable(), printable);
        }
    }
}

//! Translates Go's regular expression syntax (RE2) to that of `regex-syntax`.
//!
//! In Go, `\d`, `\w`, `\s` and `\b` are ASCII only; `[`, `&&`, `--` and `~~` in a class are literal; a brace that
//! starts no repetition is literal; and there are `\Q...\E`, octal escapes and `\p{^Name}`. Invalid input is passed on,
//! so that the parser reports it.

use std::fmt::Write as _;

/// Matches no character.
const NOTHING: &str = r"[^\x00-\x{10FFFF}]";

/// One element of a pattern or of a class.
enum Atom {
    /// Go also accepts surrogates, which are not valid `char`s.
    Code(u32),
    Class(String),
}

pub fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len() + 16);
    let mut rest = pattern;
    while !rest.is_empty() {
        if consume(&mut rest, r"\Q") {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.push_str(&regex_syntax::escape(quoted));
            rest = after;
        } else if let Some(boundary) = [r"\b", r"\B"].into_iter().find(|boundary| consume(&mut rest, boundary)) {
            let _ = write!(out, "(?-u:{boundary})");
        } else if consume(&mut rest, "[") {
            class(&mut rest, &mut out);
        } else if let Some(after) = after_group_name(rest) {
            // Group names are unused here, and Go allows names that start with a digit or repeat.
            out.push('(');
            rest = after;
        } else if rest.starts_with('\\') {
            match atom(&mut rest) {
                Some(Atom::Code(code)) => write_range(code, code, Position::OutsideClass, &mut out),
                Some(Atom::Class(class)) => out.push_str(&class),
                None => {}
            }
        } else if !consume(&mut rest, "(?)") {
            if rest.starts_with('{') && !is_repetition(&rest[1..]) {
                out.push('\\');
            }
            out.extend(next(&mut rest));
        }
    }
    out
}

fn consume(rest: &mut &str, prefix: &str) -> bool {
    let Some(after) = rest.strip_prefix(prefix) else { return false };
    *rest = after;
    true
}

fn next(rest: &mut &str) -> Option<char> {
    let character = rest.chars().next()?;
    *rest = &rest[character.len_utf8()..];
    Some(character)
}

/// The text after the leading characters that satisfy `accepts`, of which there must be one.
fn skip_one_or_more(text: &str, accepts: impl Fn(char) -> bool) -> Option<&str> {
    Some(text.trim_start_matches(accepts)).filter(|after| after.len() < text.len())
}

fn after_group_name(text: &str) -> Option<&str> {
    let name = text.strip_prefix("(?P<").or_else(|| text.strip_prefix("(?<"))?;
    skip_one_or_more(name, |character| character.is_ascii_alphanumeric() || character == '_')?.strip_prefix('>')
}

/// Whether the text starts with `n}`, `n,}` or `n,m}`, without leading zeros.
fn is_repetition(text: &str) -> bool {
    let after_number = |text| match str::strip_prefix(text, '0') {
        Some(after) => Some(after),
        None => skip_one_or_more(text, |character| character.is_ascii_digit()),
    };
    let Some(mut rest) = after_number(text) else { return false };
    if consume(&mut rest, ",") {
        rest = after_number(rest).unwrap_or(rest);
    }
    rest.starts_with('}')
}

/// Translates a class whose opening bracket was read.
fn class(rest: &mut &str, out: &mut String) {
    out.push_str(if consume(rest, "^") { "[^" } else { "[" });
    let mut is_first = true;
    // A closing bracket in first position is literal.
    while is_first || !consume(rest, "]") {
        is_first = false;

        let after_name = rest
            .strip_prefix("[:")
            .and_then(|name| skip_one_or_more(name, |character| character.is_ascii_lowercase() || character == '^'));
        if let Some(after) = after_name.and_then(|after| after.strip_prefix(":]")) {
            out.push_str(&rest[..rest.len() - after.len()]);
            *rest = after;
            continue;
        }
        match atom(rest) {
            None => return,
            Some(Atom::Class(class)) => out.push_str(&class),
            Some(Atom::Code(low)) if !rest.starts_with("-]") && consume(rest, "-") => match atom(rest) {
                Some(Atom::Code(high)) => write_range(low, high, Position::InClass, out),
                Some(Atom::Class(class)) => {
                    let _ = write!(out, r"\x{{{low:X}}}-{class}");
                }
                None => return,
            },
            Some(Atom::Code(code)) => write_range(code, code, Position::InClass, out),
        }
    }
    out.push(']');
}

#[derive(Clone, Copy)]
enum Position {
    InClass,
    /// Only a single character can stand here.
    OutsideClass,
}

/// Writes a range without its surrogates.
fn write_range(low: u32, high: u32, position: Position, out: &mut String) {
    let is_surrogate = |code| (0xD800..0xE000).contains(&code);
    let from = if is_surrogate(low) { 0xE000 } else { low };
    let to = if is_surrogate(high) { 0xD7FF } else { high };
    let _ = match (is_surrogate(low) && is_surrogate(high), position) {
        (true, _) => write!(out, "{NOTHING}"),
        (false, Position::OutsideClass) => write!(out, r"\x{{{from:X}}}"),
        (false, Position::InClass) => write!(out, r"\x{{{from:X}}}-\x{{{to:X}}}"),
    };
}

/// Reads one character or escape.
fn atom(rest: &mut &str) -> Option<Atom> {
    let character = next(rest)?;
    if character != '\\' {
        return Some(Atom::Code(character.into()));
    }
    if let Some(code) = numeric_escape(rest) {
        return Some(Atom::Code(code));
    }

    let Some(character) = next(rest) else { return Some(Atom::Class("\\".into())) };
    let perl = |class: &str| Atom::Class(format!("[{}{class}]", if character.is_uppercase() { "^" } else { "" }));
    Some(match character {
        'd' | 'D' => perl("0-9"),
        'w' | 'W' => perl("0-9A-Za-z_"),
        's' | 'S' => perl(r"\t\n\f\r "),
        'p' | 'P' => Atom::Class(unicode_class(rest, character == 'P')),
        'a' => Atom::Code(7),
        't' => Atom::Code(9),
        'n' => Atom::Code(10),
        'v' => Atom::Code(11),
        'f' => Atom::Code(12),
        'r' => Atom::Code(13),
        character if character.is_ascii() && !character.is_ascii_alphanumeric() => Atom::Code(character.into()),
        character => Atom::Class(format!("\\{character}")),
    })
}

/// Reads `0`, `12` or `101` (octal), `x41` or `x{41}`. COMPAT(0.1): that release also accepted `u0041`.
fn numeric_escape(rest: &mut &str) -> Option<u32> {
    let text = *rest;
    let octal = text.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
    let (digits, radix, after) = if octal > 1 || text.starts_with('0') {
        (&text[..octal], 8, &text[octal..])
    } else if let Some(braced) = text.strip_prefix("x{").or_else(|| text.strip_prefix("u{")) {
        let after = skip_one_or_more(braced, |character| character.is_ascii_hexdigit())?;
        (&braced[..braced.len() - after.len()], 16, after.strip_prefix('}')?)
    } else {
        let length = [("x", 2), ("u", 4)].into_iter().find(|(letter, _)| text.starts_with(letter))?.1;
        let (digits, after) = text[1..].split_at_checked(length)?;
        (digits, 16, after)
    };

    let code = u32::from_str_radix(digits, radix).ok()?;
    *rest = after;
    Some(code)
}

/// Reads the name after `\p` or `\P`.
fn unicode_class(rest: &mut &str, is_negated: bool) -> String {
    let text = *rest;
    let name = if consume(rest, "{") {
        let (name, after) = rest.split_once('}').unwrap_or((rest, ""));
        *rest = after;
        name
    } else {
        &text[..next(rest).map_or(0, char::len_utf8)]
    };
    match (name.trim_start_matches('^'), is_negated != name.starts_with('^')) {
        ("Cs", false) => NOTHING.into(),
        ("Cs", true) => r"\p{Any}".into(),
        (name, false) => format!(r"\p{{{name}}}"),
        (name, true) => format!(r"\P{{{name}}}"),
    }
}

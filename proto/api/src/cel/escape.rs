//! Escaping of property names that are not valid CEL identifiers: `a-b` becomes `a__dash__b`.
//!
//! Source: Kubernetes documentation, "Escaping" of validation rules.

/// CEL reserved words, which cannot be used as field names.
const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

const ESCAPES: [(&str, char); 3] = [("__dot__", '.'), ("__dash__", '-'), ("__slash__", '/')];
const UNDERSCORES: &str = "__underscores__";

/// Converts a CEL identifier to the property name.
pub(super) fn unescaped(name: &str) -> String {
    if !name.contains("__") {
        return name.to_string();
    }
    let inner = name.strip_prefix("__").and_then(|name| name.strip_suffix("__"));
    if let Some(word) = inner.filter(|word| RESERVED.contains(word)) {
        return word.to_string();
    }

    let mut out = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix(UNDERSCORES) {
            out.push_str("__");
            rest = after;
        } else if let Some((character, after)) =
            ESCAPES.iter().find_map(|(escape, character)| Some((*character, rest.strip_prefix(escape)?)))
        {
            out.push(character);
            rest = after;
        } else {
            out.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    out
}

/// Converts a property name to a CEL identifier, or `None` if it cannot be escaped.
pub(super) fn escaped(name: &str) -> Option<String> {
    if name.is_empty() || name.starts_with(|character: char| character.is_ascii_digit()) {
        return None;
    }
    if RESERVED.contains(&name) {
        return Some(format!("__{name}__"));
    }

    let mut out = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix("__") {
            out.push_str(UNDERSCORES);
            rest = after;
            continue;
        }
        match ESCAPES.iter().find(|(_, character)| *character == first) {
            Some((escape, _)) => out.push_str(escape),
            None if first.is_ascii_alphanumeric() || first == '_' => out.push(first),
            None => return None,
        }
        rest = &rest[first.len_utf8()..];
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_property_names() {
        for (name, expected) in [
            ("replicas", Some("replicas")),
            ("namespace", Some("__namespace__")),
            ("a-b", Some("a__dash__b")),
            ("example.com/owner", Some("example__dot__com__slash__owner")),
            ("a__b", Some("a__underscores__b")),
            ("___", Some("__underscores___")),
            ("1a", None),
            ("a b", None),
            ("\u{e9}", None),
            ("", None),
        ] {
            assert_eq!(escaped(name).as_deref(), expected);
            assert!(expected.is_none_or(|word| unescaped(word) == name), "{name}");
        }
    }

    #[test]
    fn unescapes_identifiers() {
        for (name, expected) in [
            ("replicas", "replicas"),
            ("__namespace__", "namespace"),
            ("a__dash__b", "a-b"),
            ("example__dot__com__slash__owner", "example.com/owner"),
            ("a__underscores__b", "a__b"),
            ("a__underscores__dot__underscores__b", "a__dot__b"),
            // An unknown escape sequence is left unchanged.
            ("__other__", "__other__"),
            ("a__b", "a__b"),
        ] {
            assert_eq!(unescaped(name), expected);
        }
    }
}

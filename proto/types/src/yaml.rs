//! Writes JSON values as YAML, in block style with sorted keys, as Kubernetes does.

use skiff_json::Value;
use std::fmt::Write;

/// Appends `value` as a YAML document.
pub fn write(value: &Value, out: &mut String) {
    match value {
        Value::Object(map) if !map.is_empty() => write_block(value, 0, out),
        Value::Array(list) if !list.is_empty() => write_block(value, 0, out),
        other => {
            write_scalar(other, 0, out);
            out.push('\n');
        }
    }
}

fn is_block(value: &Value) -> bool {
    matches!(value, Value::Object(map) if !map.is_empty()) || matches!(value, Value::Array(list) if !list.is_empty())
}

fn write_block(value: &Value, indent: usize, out: &mut String) {
    let padding = " ".repeat(indent);
    match value {
        Value::Object(map) => {
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.sort_by_key(|(key, _)| key.as_str());
            for (index, (key, child)) in pairs.into_iter().enumerate() {
                if index > 0 {
                    out.push_str(&padding);
                }

                write_scalar(&Value::String(key.clone()), indent, out);
                out.push(':');
                match child {
                    Value::Object(members) if !members.is_empty() => {
                        let _ = write!(out, "\n{padding}  ");
                        write_block(child, indent + 2, out);
                    }
                    Value::Array(items) if !items.is_empty() => {
                        let _ = write!(out, "\n{padding}");
                        write_block(child, indent, out);
                    }
                    child => {
                        out.push(' ');
                        write_scalar(child, indent + 2, out);
                        out.push('\n');
                    }
                }
            }
        }
        Value::Array(list) => {
            for (index, child) in list.iter().enumerate() {
                if index > 0 {
                    out.push_str(&padding);
                }
                out.push_str("- ");
                if is_block(child) {
                    write_block(child, indent + 2, out);
                } else {
                    write_scalar(child, indent + 2, out);
                    out.push('\n');
                }
            }
        }
        other => write_scalar(other, indent, out),
    }
}

fn write_scalar(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::Object(_) => out.push_str("{}"),
        Value::Array(_) => out.push_str("[]"),
        Value::String(text) if text.contains('\n') && is_printable(text) => write_block_scalar(text, indent, out),
        Value::String(text) if needs_quotes(text) => {
            let _ = write!(out, "{}", Value::String(text.clone()));
        }
        Value::String(text) => out.push_str(text),
        other => {
            let _ = write!(out, "{other}");
        }
    }
}

fn is_printable(text: &str) -> bool {
    !text.starts_with([' ', '\n'])
        && text.chars().all(|character| character == '\n' || character == '\t' || !character.is_control())
}

/// Writes a multi-line string as a block scalar.
fn write_block_scalar(text: &str, indent: usize, out: &mut String) {
    let chomp = if text.ends_with("\n\n") {
        "+"
    } else if text.ends_with('\n') {
        ""
    } else {
        "-"
    };
    let _ = write!(out, "|{chomp}");

    let padding = " ".repeat(indent.max(2));
    for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
        out.push('\n');
        if !line.is_empty() {
            out.push_str(&padding);
            out.push_str(line);
        }
    }
}

/// Whether an unquoted string would parse as another value in YAML 1.1.
fn needs_quotes(text: &str) -> bool {
    let Some(first) = text.chars().next() else { return true };
    let lower = text.to_ascii_lowercase();
    let is_keyword = matches!(
        lower.as_str(),
        "null"
            | "~"
            | "true"
            | "false"
            | "yes"
            | "no"
            | "on"
            | "off"
            | "y"
            | "n"
            | "."
            | ".."
            | ".nan"
            | ".inf"
            | "-.inf"
            | "="
            | "<<"
    );
    let is_number_like = text
        .trim_start_matches(['+', '-'])
        .starts_with(|character: char| character.is_ascii_digit() || character == '.')
        && text.chars().all(|character| {
            character.is_ascii_hexdigit() || matches!(character, '.' | '+' | '-' | '_' | ':' | 'x' | 'o' | 'T' | 'Z')
        });

    let starts_with_indicator = "!&*-?:[]{},#|>@`\"'% ".contains(first);
    // `-`, `:` and `?` are indicators only before whitespace.
    let is_plain_start = || {
        matches!(first, '-' | ':' | '?')
            && text.chars().nth(1).is_some_and(|character| !character.is_whitespace())
            && !text.starts_with("---")
    };

    is_keyword
        || is_number_like
        || starts_with_indicator && !is_plain_start()
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #")
        || text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn written_documents_parse_back_unchanged() {
        let check = |value: Value, expected: &str| {
            let mut out = String::new();
            write(&value, &mut out);
            assert_eq!(out, expected);
            let parsed: Value = serde_yaml::from_str(&out).unwrap();
            assert_eq!(parsed, value);
        };

        check(
            json!({"kind": "L", "apiVersion": "v1", "items": [], "metadata": {"resourceVersion": "7"}}),
            "apiVersion: v1\nitems: []\nkind: L\nmetadata:\n  resourceVersion: \"7\"\n",
        );
        check(
            json!({"a": [{"b": 1, "c": [2, 3]}, "x"], "d": {}, "e": null}),
            "a:\n- b: 1\n  c:\n  - 2\n  - 3\n- x\nd: {}\ne: null\n",
        );
        check(
            json!({"t": "one\ntwo\n", "y": "yes", "n": "1.5"}),
            "\"n\": \"1.5\"\nt: |\n  one\n  two\n\"y\": \"yes\"\n",
        );
    }
}

//! Validation of a CEL rule's fields: `message`, `messageExpression`, `reason` and `fieldPath`.

use crate::common::check::{Errors, Path, some, text};
use crate::field_error::FieldError;
use skiff_json::{Value, json};

const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

pub(super) fn check(errors: &mut Errors, schema: &Value, rule: &Value, path: &Path) {
    let expression = text(rule, "rule").trim();
    let message = text(rule, "message");
    if expression.is_empty() {
        errors.push(FieldError::required(path.child("rule"), "rule is not specified"));
    } else if !message.is_empty() && message.trim().is_empty() {
        errors.push(FieldError::invalid(
            path.child("message"),
            message,
            "has only white space; write a text or leave it out",
        ));
    } else if has_line_breaks(message.trim()) {
        errors.push(FieldError::invalid(path.child("message"), message, "must be a single line"));
    } else if has_line_breaks(expression) && message.is_empty() {
        let detail = "a rule of several lines needs a message";
        errors.push(FieldError::required(path.child("message"), detail));
    }

    let expression = text(rule, "messageExpression");
    if !expression.is_empty() && expression.trim().is_empty() {
        let detail = "has only white space; write an expression or leave it out";
        errors.push(FieldError::required(path.child("messageExpression"), detail));
    }
    if let Some(reason) = some(rule, "reason").filter(|reason| !REASONS.iter().any(|supported| reason == supported)) {
        errors.push(FieldError::not_supported(path.child("reason"), reason.clone(), &REASONS));
    }

    let field = text(rule, "fieldPath");
    let field_path = path.child("fieldPath");
    if field.is_empty() {
        return;
    }
    if field.trim().is_empty() {
        errors.push(FieldError::invalid(&field_path, field, "has only white space; write a path or leave it out"));
    }
    if has_line_breaks(field) {
        errors.push(FieldError::invalid(&field_path, field, "fieldPath must not contain line breaks"));
    }
    if !resolves(field, schema) {
        errors.push(FieldError::invalid(&field_path, field, "fieldPath must be a valid path"));
    }
}

fn has_line_breaks(text: &str) -> bool {
    text.contains(['\n', '\r'])
}

/// Formats a rule for error messages.
pub(super) fn shown(rule: &Value) -> Value {
    let or_null = |key: &str| some(rule, key).cloned().unwrap_or_default();
    json!({
        "Rule": text(rule, "rule"),
        "Message": text(rule, "message"),
        "MessageExpression": text(rule, "messageExpression"),
        "Reason": or_null("reason"),
        "FieldPath": text(rule, "fieldPath"),
        "OptionalOldSelf": or_null("optionalOldSelf"),
    })
}

/// Whether a path (`.spec.names['first name']`) resolves to a field in the schema. It cannot pass through a list.
fn resolves(path: &str, schema: &Value) -> bool {
    let mut rest = path;
    let mut schema = Some(schema);
    while !rest.is_empty() {
        let Some((name, remainder)) = split_first_name(rest) else { return false };
        let has_properties = |schema: &'_ Value| {
            schema.get("properties").and_then(Value::as_object).is_some_and(|properties| !properties.is_empty())
        };
        schema = match schema {
            Some(parent) if has_properties(parent) => match parent["properties"].get(&name) {
                Some(property) => Some(property),
                None => return false,
            },
            Some(parent) => match some(parent, "additionalProperties") {
                Some(values) => Some(values).filter(|values| values.is_object()),
                None => return false,
            },
            // The schema does not describe anything below this point.
            None => None,
        };
        rest = remainder;
    }
    true
}

/// Parses the first name of a path and returns the rest.
fn split_first_name(path: &str) -> Option<(String, &str)> {
    if let Some(rest) = path.strip_prefix('.') {
        let (name, remainder) = rest.split_at(rest.find(['.', '[', ']']).unwrap_or(rest.len()));
        return (!name.is_empty()).then(|| (name.to_string(), remainder));
    }

    let quoted = path.strip_prefix("['")?;
    let mut name = String::new();
    let mut rest = quoted.chars();
    loop {
        match rest.next()? {
            '\'' => return Some((name, rest.as_str().strip_prefix(']')?)),
            '\\' => name.push(match rest.next()? {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\u{b}',
                escaped @ ('\'' | '\\') => escaped,
                _ => return None,
            }),
            other => name.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_field_paths() {
        let inner = json!({"type": "object", "properties": {"b c": {"type": "string"}, "it's": {"type": "string"}}});
        let schema = json!({"type": "object", "properties": {"a": inner, "list": {"type": "array", "items": inner},
            "map": {"type": "object", "additionalProperties": inner}}});

        for (path, expected) in [
            (".a", true),
            (".a['b c']", true),
            ("['a']['b c']", true),
            (".a['it\\'s']", true),
            (".map.any['b c']", true),
            (".map['any']['b c']", true),
            (".b", false),
            ("a", false),
            (".", false),
            (".a.", false),
            ("..a", false),
            (".a[b c]", false),
            (".a['b c'", false),
            (".a['\\x']", false),
            (".list[0]", false),
            (".list['b c']", false),
            (".map.any.none", false),
        ] {
            assert_eq!(resolves(path, &schema), expected, "{path}");
        }
    }
}

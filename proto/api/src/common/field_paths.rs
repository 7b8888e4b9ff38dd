//! Dotted field paths for field selectors, such as `spec.nodeName`.

use skiff_json::Value;

/// The string at a field's path, or empty if it is missing.
pub(crate) fn text(object: &Value, field: &str) -> String {
    field
        .split('.')
        .try_fold(object, |value, key| value.get(key))
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

/// Splits a field path into its keys.
pub(crate) fn path(field: &str) -> Vec<&str> {
    field.split('.').collect()
}

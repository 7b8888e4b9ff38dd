//! Dotted field paths for field selectors, such as `spec.nodeName`.

use crate::meta;
use skiff_json::Value;

/// The string at a field's path, or empty if it is missing.
pub(crate) fn text(obj: &Value, field: &str) -> String {
    meta::str_at(obj, &path(field)).to_string()
}

/// Splits a field path into its keys.
pub(crate) fn path(field: &str) -> Vec<&str> {
    field.split('.').collect()
}

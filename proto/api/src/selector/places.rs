//! Where in an object a selectable field is: `spec.nodeName`.

use crate::meta;
use serde_json::Value;

/// The text at a field's path (`spec.nodeName`), empty where there is none.
pub(crate) fn text(obj: &Value, field: &str) -> String {
    meta::str_at(obj, &path(field)).to_string()
}

/// The keys of a field.
pub(crate) fn path(field: &str) -> Vec<&str> {
    field.split('.').collect()
}

//! Reads single fields of stored JSON. Only the objects on the way to them are parsed.

use skiff_json::Value;
use skiff_objects::size;
use skiff_types::meta;

/// The stored JSON as it is, or null if it is invalid.
pub fn peek(json: &[u8]) -> Value {
    size::parse_stored(json).unwrap_or_default()
}

/// The text at `path`.
pub fn peek_text(json: &[u8], path: &[&str]) -> Option<String> {
    Some(meta::at(&peek(json), path)?.as_str()?.to_owned())
}

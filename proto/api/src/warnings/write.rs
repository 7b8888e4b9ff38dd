//! Collects the API warnings (`Warning` headers) for a create or update request from the kind's rules.

use super::no_effect::PREFIX;
use crate::kinds::Kind;
use skiff_json::Value;
use std::collections::HashSet;

/// Warnings for `new`. On update, omits those that `old` already had.
pub fn of(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| kind.rules.has_same_warnings(new, old)) {
        return Vec::new();
    }
    let found = about(kind, new);
    match old {
        Some(old) if !found.is_empty() => {
            let known: HashSet<String> = about(kind, old).into_iter().collect();
            found.into_iter().filter(|text| is_always_sent(text) || !known.contains(text)).collect()
        }
        _ => found,
    }
}

/// Whether a warning is repeated on every write, not only the first.
fn is_always_sent(text: &str) -> bool {
    text.starts_with("v1 ")
}

/// The warning sent with every response for a kind, including reads.
pub fn of_kind(kind: &Kind) -> Option<&str> {
    kind.rules.deprecation()
}

fn about(kind: &Kind, obj: &Value) -> Vec<String> {
    let mut out = Vec::new();
    kind.rules.warnings(&mut out, obj);
    out
}

/// Warnings for unimplemented fields in a write of `obj`. `subresource` is empty for the main resource.
pub fn no_effect_warnings(kind: &Kind, subresource: &str, obj: &Value) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    kind.rules.no_effect_warnings(&mut found, subresource, obj);
    found.into_iter().map(|text| format!("{PREFIX}{text}")).collect()
}

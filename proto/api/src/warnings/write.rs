//! What the writer of an object hears, as its kind has it.

use super::idle::PREFIX;
use crate::kinds::Kind;
use serde_json::Value;
use std::collections::HashSet;

/// Warnings about `new`; on an update only about what `old` did not have already.
pub fn of(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    let found = about(kind, new);
    match old {
        Some(old) if !found.is_empty() => {
            let known: HashSet<String> = about(kind, old).into_iter().collect();
            found.into_iter().filter(|text| is_of_any_write(text) || !known.contains(text)).collect()
        }
        _ => found,
    }
}

/// Told on every write, not only on the one that brought it in.
fn is_of_any_write(text: &str) -> bool {
    text.starts_with("v1 ")
}

/// What is told with every answer about a kind, reads included.
pub fn of_kind(kind: &Kind) -> Option<&str> {
    kind.rules.deprecation()
}

fn about(kind: &Kind, obj: &Value) -> Vec<String> {
    let mut out = Vec::new();
    kind.rules.warnings(&mut out, obj);
    out
}

/// What of a write nothing acts on yet: told about a write of `obj`, through `subresource` or (empty) itself.
pub fn without_effect(kind: &Kind, subresource: &str, obj: &Value) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    kind.rules.without_effect(&mut found, subresource, obj);
    found.into_iter().map(|text| format!("{PREFIX}{text}")).collect()
}

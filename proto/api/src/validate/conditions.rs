//! Validation of standard status conditions (`meta.v1.Condition`).

use crate::common::check::{
    Errors, Path, formatted, indexed, max_bytes, non_negative, one_of, required_formatted, some, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::HashSet;

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// The `conditions` of the status at `path`.
pub(super) fn standard(errs: &mut Errors, status: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (condition, at) in indexed(status, "conditions", path) {
        if !seen.insert(text(condition, "type")) {
            errs.push(FieldError::duplicate(at.child("type"), text(condition, "type")));
        }
        formatted(errs, condition, "type", &at, names::qualified_name);
        one_of(errs, condition, "status", &at, &["False", "True", "Unknown"]);
        non_negative(errs, condition, "observedGeneration", &at);
        if some(condition, "lastTransitionTime").is_none() {
            errs.push(FieldError::required(at.child("lastTransitionTime"), ""));
        }
        required_formatted(errs, condition, "reason", &at, reason);
        max_bytes(errs, condition, "reason", &at, REASON_BYTES_MAX);
        max_bytes(errs, condition, "message", &at, MESSAGE_BYTES_MAX);
    }
}

fn reason(value: &str) -> Vec<String> {
    let is_valid = value.starts_with(|character: char| character.is_ascii_alphabetic())
        && !value.ends_with([',', ':'])
        && value.chars().all(|character| character.is_ascii_alphanumeric() || "_,:".contains(character));
    let problem = "must start with a letter, consist of letters, digits, '_', ',' or ':', and not end with ',' or ':'";
    if is_valid { Vec::new() } else { vec![problem.into()] }
}

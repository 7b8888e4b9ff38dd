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
pub(super) fn standard(errors: &mut Errors, status: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (condition, condition_path) in indexed(status, "conditions", path) {
        if !seen.insert(text(condition, "type")) {
            errors.push(FieldError::duplicate(condition_path.child("type"), text(condition, "type")));
        }
        formatted(errors, condition, "type", &condition_path, names::qualified_name);
        one_of(errors, condition, "status", &condition_path, &["False", "True", "Unknown"]);
        non_negative(errors, condition, "observedGeneration", &condition_path);
        if some(condition, "lastTransitionTime").is_none() {
            errors.push(FieldError::required(condition_path.child("lastTransitionTime"), ""));
        }
        required_formatted(errors, condition, "reason", &condition_path, reason);
        max_bytes(errors, condition, "reason", &condition_path, REASON_BYTES_MAX);
        max_bytes(errors, condition, "message", &condition_path, MESSAGE_BYTES_MAX);
    }
}

fn reason(value: &str) -> Vec<String> {
    let is_valid = value.starts_with(|character: char| character.is_ascii_alphabetic())
        && !value.ends_with([',', ':'])
        && value.chars().all(|character| character.is_ascii_alphanumeric() || "_,:".contains(character));
    let problem = "must start with a letter, consist of letters, digits, '_', ',' or ':', and not end with ',' or ':'";
    if is_valid { Vec::new() } else { vec![problem.into()] }
}

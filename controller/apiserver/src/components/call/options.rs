//! Validates the query options of write requests.

use super::Call;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_json::json;

/// Checks dryRun, fieldValidation and fieldManager. `options` is the kind to name in errors, such as `CreateOptions`.
pub fn check(call: &Call, options: &str) -> Result<(), Status> {
    let mut errors = Vec::new();
    let manager = call.query.text("fieldManager");
    if options == "PatchOptions" {
        let is_apply = matches!(&call.body, super::Body::Raw { media, .. } if media == "application/apply-patch+yaml");
        if is_apply && manager.is_empty() {
            errors.push(FieldError::required("fieldManager", "is required for apply patch"));
        }
        if !is_apply && call.query.has("force") {
            errors.push(FieldError::forbidden("force", "may not be specified for non-apply patch"));
        }
    }

    if manager.chars().count() > 128 {
        errors.push(FieldError::too_long("fieldManager", 128));
    }
    if let Some((index, control)) = manager.char_indices().find(|(_, character)| character.is_control()) {
        let detail = format!("invalid character {} (at position {index})", go_rune(control));
        errors.push(FieldError::invalid("fieldManager", manager, detail));
    }

    errors.extend(dry_run_errors(&call.query.all("dryRun").collect::<Vec<_>>()));
    let validation = call.query.text("fieldValidation");
    if !matches!(validation, "" | "Ignore" | "Warn" | "Strict") {
        errors.push(FieldError::not_supported("fieldValidation", validation, &["", "Ignore", "Strict", "Warn"]));
    }

    fail_on_errors(options, &errors)
}

/// Formats a character like Go's `%#U`.
fn go_rune(character: char) -> String {
    let code_point = format!("U+{:04X}", u32::from(character));
    if character.is_control() { code_point } else { format!("{code_point} '{character}'") }
}

pub fn dry_run_errors(values: &[&str]) -> Vec<FieldError> {
    if values.iter().all(|value| *value == "All") {
        return Vec::new();
    }
    vec![FieldError::not_supported("dryRun", json!(values), &["All"])]
}

pub fn fail_on_errors(options: &str, errors: &[FieldError]) -> Result<(), Status> {
    match errors {
        [] => Ok(()),
        errors => Err(Status::invalid("meta.k8s.io", options, "", errors)),
    }
}

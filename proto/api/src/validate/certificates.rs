//! Validation of CertificateSigningRequest approval and status updates.
//!
//! Source: Kubernetes API reference, `CertificateSigningRequestStatus`. `Approved` and `Denied` are mutually exclusive,
//! permanent and set only through `approval`. An issued certificate is immutable.

use crate::common::check::{Errors, Path, list, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use std::collections::HashSet;

const FINAL_CONDITIONS: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Validates an update through `approval` (`is_approval` is true) or `status`.
pub(crate) fn change(errors: &mut Errors, new: &Value, old: &Value, is_approval: bool) {
    let null = Value::Null;
    let status = new.get("status").unwrap_or(&null);
    let old_status = old.get("status").unwrap_or(&null);
    let path = Path::new("status");
    let conditions = list(status, "conditions");

    let is_approved = conditions.iter().any(|condition| text(condition, "type") == "Approved");
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let condition_path = path.child("conditions").index(i);
        let kind = text(condition, "type");
        let value = text(condition, "status");
        if kind.is_empty() {
            errors.push(FieldError::required(condition_path.child("type"), ""));
        }
        match (FINAL_CONDITIONS.contains(&kind), value) {
            (true, "True") | (false, "True" | "False" | "Unknown") => {}
            (true, _) => errors.push(FieldError::not_supported(condition_path.child("status"), value, &["True"])),
            (false, "") => errors.push(FieldError::required(condition_path.child("status"), "")),
            (false, _) => errors.push(FieldError::not_supported(
                condition_path.child("status"),
                value,
                &["False", "True", "Unknown"],
            )),
        }
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(condition_path.child("type"), kind));
        }
        if kind == "Denied" && is_approved {
            let detail = "a request cannot be both Approved and Denied";
            errors.push(FieldError::invalid(condition_path.child("type"), kind, detail));
        }
    }

    for kind in FINAL_CONDITIONS {
        let condition_in = |status: &Value| {
            list(status, "conditions").iter().find(|condition| text(condition, "type") == kind).cloned()
        };
        let old_condition = condition_in(old_status);
        let new_condition = condition_in(status);
        let may_write = is_approval || kind == "Failed";
        let forbidden = |verb: &str| {
            FieldError::forbidden(
                path.child("conditions"),
                format!("updates may not {verb} a condition of type {kind:?}"),
            )
        };
        match (old_condition, new_condition) {
            (Some(old), Some(new)) if old != new && !may_write => errors.push(forbidden("modify")),
            (Some(_), None) => errors.push(forbidden("remove")),
            (None, Some(_)) if !may_write => errors.push(forbidden("add")),
            _ => {}
        }
    }

    let old_certificate = text(old_status, "certificate");
    let certificate = text(status, "certificate");
    if old_certificate != certificate && !certificate.is_empty() {
        certificates(errors, certificate, &path.child("certificate"));
    }
    if !old_certificate.is_empty() && old_certificate != certificate {
        let detail = "updates may not modify or remove a certificate that was issued";
        errors.push(FieldError::forbidden(path.child("certificate"), detail));
    }
}

/// The value must contain one or more PEM certificates and no other blocks.
fn certificates(errors: &mut Errors, encoded: &str, path: &Path) {
    let bytes = skiff_types::base64::decode(encoded).unwrap_or_default();
    let pem = String::from_utf8_lossy(&bytes);
    let labels = pem.split("-----BEGIN ").skip(1).map(|block| block.split("-----").next().unwrap_or_default());
    let block_labels: Vec<&str> = labels.collect();

    if let Some(other) = block_labels.iter().find(|label| **label != "CERTIFICATE") {
        let detail = format!("has a PEM block of the type {other:?} instead of CERTIFICATE");
        errors.push(FieldError::invalid_without_value(path, detail));
    }
    if block_labels.is_empty() {
        errors.push(FieldError::invalid_without_value(path, "has no certificate in PEM format"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn status_certificate_must_contain_only_certificates() {
        let check = |pem: &str, expected: &[&str]| {
            let mut errors = Errors::new();
            let new = json!({"status": {"certificate": skiff_types::base64::encode(pem.as_bytes())}});
            change(&mut errors, &new, &json!({}), false);
            let found: Vec<_> = errors.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(found, expected, "{pem}");
        };

        let block = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        check(&block("CERTIFICATE"), &[]);
        check(&block("CERTIFICATE").repeat(2), &[]);
        check("x", &["has no certificate in PEM format"]);
        check(&block("PRIVATE KEY"), &["has a PEM block of the type \"PRIVATE KEY\" instead of CERTIFICATE"]);
    }
}

//! Validation of CertificateSigningRequest approval and status updates.
//!
//! Source: Kubernetes API reference, `CertificateSigningRequestStatus`. `Approved` and `Denied` are mutually exclusive,
//! permanent and set only through `approval`. An issued certificate is immutable.

use crate::common::check::{Errors, Path, list, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use std::collections::HashSet;

const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Validates an update through `approval` (`is_approval` is true) or `status`.
pub(crate) fn change(errs: &mut Errors, new: &Value, old: &Value, is_approval: bool) {
    let null = Value::Null;
    let status = new.get("status").unwrap_or(&null);
    let before = old.get("status").unwrap_or(&null);
    let path = Path::new("status");
    let conditions = list(status, "conditions");

    let is_approved = conditions.iter().any(|condition| text(condition, "type") == "Approved");
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let at = path.child("conditions").index(i);
        let kind = text(condition, "type");
        let value = text(condition, "status");
        if kind.is_empty() {
            errs.push(FieldError::required(at.child("type"), ""));
        }
        match (FINAL.contains(&kind), value) {
            (true, "True") | (false, "True" | "False" | "Unknown") => {}
            (true, _) => errs.push(FieldError::not_supported(at.child("status"), value, &["True"])),
            (false, "") => errs.push(FieldError::required(at.child("status"), "")),
            (false, _) => {
                errs.push(FieldError::not_supported(at.child("status"), value, &["False", "True", "Unknown"]))
            }
        }
        if !seen.insert(kind) {
            errs.push(FieldError::duplicate(at.child("type"), kind));
        }
        if kind == "Denied" && is_approved {
            let detail = "Approved and Denied conditions are mutually exclusive";
            errs.push(FieldError::invalid(at.child("type"), kind, detail));
        }
    }

    for kind in FINAL {
        let condition_in = |status: &Value| {
            list(status, "conditions").iter().find(|condition| text(condition, "type") == kind).cloned()
        };
        let old_condition = condition_in(before);
        let new_condition = condition_in(status);
        let may_write = is_approval || kind == "Failed";
        let forbidden = |verb: &str| {
            FieldError::forbidden(
                path.child("conditions"),
                format!("updates may not {verb} a condition of type {kind:?}"),
            )
        };
        match (old_condition, new_condition) {
            (Some(old), Some(new)) if old != new && !may_write => errs.push(forbidden("modify")),
            (Some(_), None) => errs.push(forbidden("remove")),
            (None, Some(_)) if !may_write => errs.push(forbidden("add")),
            _ => {}
        }
    }

    let issued = text(before, "certificate");
    let certificate = text(status, "certificate");
    if issued != certificate && !certificate.is_empty() {
        certificates(errs, certificate, &path.child("certificate"));
    }
    if !issued.is_empty() && issued != certificate {
        let detail = "updates may not modify or remove a certificate that was issued";
        errs.push(FieldError::forbidden(path.child("certificate"), detail));
    }
}

/// The value must contain one or more PEM certificates and no other blocks.
fn certificates(errs: &mut Errors, encoded: &str, at: &Path) {
    let bytes = skiff_types::base64::decode(encoded).unwrap_or_default();
    let pem = String::from_utf8_lossy(&bytes);
    let mut labels = pem.split("-----BEGIN ").skip(1).map(|block| block.split("-----").next().unwrap_or_default());
    let found: Vec<&str> = labels.by_ref().collect();
    if let Some(other) = found.iter().find(|label| **label != "CERTIFICATE") {
        let detail = format!("only CERTIFICATE PEM blocks are allowed, found {other:?}");
        errs.push(FieldError::invalid_without_value(at, detail));
    }
    if found.is_empty() {
        errs.push(FieldError::invalid_without_value(at, "must contain at least one CERTIFICATE PEM block"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn status_certificate_must_contain_only_certificates() {
        let check = |pem: &str, expect: &[&str]| {
            let mut errs = Errors::new();
            let new = json!({"status": {"certificate": skiff_types::base64::encode(pem.as_bytes())}});
            change(&mut errs, &new, &json!({}), false);
            let found: Vec<_> = errs.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(found, expect, "{pem}");
        };
        let block = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        check(&block("CERTIFICATE"), &[]);
        check(&block("CERTIFICATE").repeat(2), &[]);
        check("x", &["must contain at least one CERTIFICATE PEM block"]);
        check(&block("PRIVATE KEY"), &["only CERTIFICATE PEM blocks are allowed, found \"PRIVATE KEY\""]);
    }
}

//! CertificateSigningRequest update strategy.
//!
//! The spec is immutable. The `approval` subresource approves or denies, and `status` sets the certificate.
//!
//! Source: Kubernetes documentation, "Certificates and Certificate Signing Requests".

use skiff_json::{Value, json};
use skiff_types::meta;

/// Conditions that only `approval` writes.
pub const APPROVAL_CONDITIONS: [&str; 2] = ["Approved", "Denied"];

/// An approval update changes only the conditions.
pub(crate) fn approval(new: &mut Value, old: &Value) {
    let conditions = meta::at(new, &["status", "conditions"]).cloned();
    super::set_or_remove(new, "spec", old.get("spec").cloned());
    super::set_or_remove(new, "status", old.get("status").cloned());
    if conditions.is_some() || meta::at(old, &["status", "conditions"]).is_some() {
        super::set_member(new, "status", "conditions", conditions);
    }
}

/// A status update cannot add or remove approval conditions.
pub(crate) fn status(new: &mut Value, old: &Value) {
    let is_approval = |condition: &Value| APPROVAL_CONDITIONS.contains(&meta::str_at(condition, &["type"]));
    let mut old_approvals =
        meta::list_at(old, &["status", "conditions"]).iter().filter(|condition| is_approval(condition));
    let requested = meta::list_at(new, &["status", "conditions"]).iter();
    // Approval conditions stay at the positions where the client sent them.
    let mut conditions: Vec<Value> = requested
        .filter_map(|condition| if is_approval(condition) { old_approvals.next() } else { Some(condition) })
        .cloned()
        .collect();
    conditions.extend(old_approvals.cloned());

    if !conditions.is_empty() {
        super::set_member(new, "status", "conditions", Some(json!(conditions)));
    } else if meta::at(new, &["status", "conditions"]).is_some() {
        super::set_member(new, "status", "conditions", None);
    }
}

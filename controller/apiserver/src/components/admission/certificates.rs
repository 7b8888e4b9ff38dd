//! CertificateSigningRequest admission: approving and signing require a permission on the signer. Also sets condition
//! timestamps.
//!
//! Source: Kubernetes documentation, "Certificates and Certificate Signing Requests", "Authorization"; "Admission
//! Controllers", CertificateApproval, CertificateSigning, CertificateSubjectRestriction.

use super::{Admission, Operation};
use crate::components::auth::authorize;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::MASTERS;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;
use x509_parser::prelude::FromDer as _;

const GROUP: &str = "certificates.k8s.io";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

fn is_request(admission: &Admission<'_>) -> bool {
    admission.call.kind.is(GROUP, "CertificateSigningRequest")
}

/// Sets the timestamps of conditions that are new or changed status.
pub fn stamp(admission: &Admission<'_>, object: &mut Value, now: Timestamp) {
    let subresource = admission.call.info.subresource.as_str();
    if !is_request(admission)
        || admission.operation != Operation::Update
        || !matches!(subresource, "approval" | "status")
    {
        return;
    }

    let old_conditions =
        admission.old.map(|old| meta::list_at(old, &["status", "conditions"]).to_vec()).unwrap_or_default();
    let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter(|condition| condition.is_object()) {
        let is_same = |other: &&Value| other["type"] == condition["type"] && other["status"] == condition["status"];
        let old_condition = old_conditions.iter().find(is_same);
        for key in ["lastUpdateTime", "lastTransitionTime"] {
            if meta::str_at(condition, &[key]).is_empty() {
                let previous = old_condition.and_then(|old| old.get(key)).filter(|time| !time.is_null());
                condition[key] = previous.cloned().unwrap_or_else(|| json!(meta::format_time(now)));
            }
        }
    }
}

/// Rejects approval or signing without permission on the signer, and requests for `system:masters`.
pub async fn check(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    if !is_request(admission) {
        return Ok(());
    }

    let signer = meta::str_at(admission.old.unwrap_or(object), &["spec", "signerName"]).to_string();
    let status_field = |object: &Value, key: &str| meta::at(object, &["status", key]).cloned().unwrap_or_default();
    let old = admission.old.cloned().unwrap_or_default();
    let has_changed = |key: &str| status_field(object, key) != status_field(&old, key);

    match (admission.operation, admission.call.info.subresource.as_str()) {
        (Operation::Create, "") if signer == CLIENT_SIGNER && requests_masters_group(object) => {
            let reason = format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed");
            Err(admission.forbidden(meta::name(object), &reason))
        }
        (Operation::Update, "approval") => require_signer_permission(admission, object, "approve", &signer).await,
        (Operation::Update, "status") if has_changed("certificate") || has_changed("conditions") => {
            require_signer_permission(admission, object, "sign", &signer).await
        }
        _ => Ok(()),
    }
}

async fn require_signer_permission(
    admission: &Admission<'_>,
    object: &Value,
    verb: &str,
    signer: &str,
) -> Result<(), Status> {
    // The permission may name one signer or all signers of a domain.
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in [Some(signer.to_string()), domain].into_iter().flatten() {
        let attributes = Attributes {
            verb: verb.into(),
            group: GROUP.into(),
            version: "v1".into(),
            resource: "signers".into(),
            name,
            ..Default::default()
        };
        if let Decision::Allow(_) =
            authorize::decide(&admission.chain.authorizer, &admission.call.user, &attributes).await?
        {
            return Ok(());
        }
    }

    let reason = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(admission.forbidden(meta::name(object), &reason))
}

/// Whether the request names the `system:masters` group.
fn requests_masters_group(object: &Value) -> bool {
    let pem = skiff_types::base64::decode(meta::str_at(object, &["spec", "request"])).unwrap_or_default();
    let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(&pem) else { return false };
    let Ok((_, request)) = x509_parser::certification_request::X509CertificationRequest::from_der(&pem.contents) else {
        return false;
    };
    let subject = &request.certification_request_info.subject;
    // Treat an unparsable organization as a match, because another parser may accept it.
    subject.iter_organization().any(|organization| organization.as_str().ok().is_none_or(|name| name == MASTERS))
}

//! CertificateSigningRequest (CSR). Its spec is immutable.
//!
//! Source: Kubernetes documentation, "Certificates and Certificate Signing Requests".

use crate::common::check::{Path, int, list, required_formatted, shown};
use crate::kinds::prelude::*;
use skiff_types::meta::names;
use std::collections::HashSet;

pub(super) fn kind() -> Kind {
    Kind::builtin("certificates.k8s.io", "v1", "CertificateSigningRequest", CertificateSigningRequest)
        .cluster()
        .short("csr")
        .status()
        .sub("approval", RW)
}

/// The sorted `KeyUsage` values from the `certificates.k8s.io/v1` API reference.
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

const EXPIRATION_SECONDS_MIN: i64 = 600;

struct CertificateSigningRequest;

impl Rules for CertificateSigningRequest {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::set_or_remove(new, "spec", old.get("spec").cloned());
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::certificates::status(new, old);
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        signing_request(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::certificates::change(errors, new, old, false);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.signerName"])
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            AGE,
            ("SignerName", "string", 0, "Requested signer"),
            ("Requestor", "string", 0, "User that created the request"),
            ("RequestedDuration", "string", 0, "Requested validity period of the certificate"),
            ("Condition", "string", 0, "Approved, denied, issued"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let duration = meta::i64_at(object, &["spec", "expirationSeconds"]).map_or(NONE.to_string(), human_duration);

        let mut states = Vec::new();
        for condition in ["Approved", "Denied", "Failed"] {
            if meta::list_at(object, &["status", "conditions"])
                .iter()
                .any(|entry| meta::str_at(entry, &["type"]) == condition)
            {
                states.push(condition);
            }
        }
        if states.is_empty() {
            states.push("Pending");
        }
        if !meta::str_at(object, &["status", "certificate"]).is_empty() {
            states.push("Issued");
        }

        vec![
            age(object, now),
            text(object, &["spec", "signerName"]),
            text(object, &["spec", "username"]),
            duration.into(),
            states.join(",").into(),
        ]
    }
}

fn signing_request(errors: &mut Vec<FieldError>, object: &Value) {
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");

    let request = check::text(spec, "request");
    let pem = skiff_types::base64::decode(request).unwrap_or_default();
    if !String::from_utf8_lossy(&pem).trim_start().starts_with("-----BEGIN CERTIFICATE REQUEST-----") {
        let detail = "PEM block type must be CERTIFICATE REQUEST";
        errors.push(FieldError::invalid(path.child("request"), shown(spec, "request"), detail));
    }

    let usages = list(spec, "usages");
    if usages.is_empty() {
        errors.push(FieldError::required(path.child("usages"), ""));
    }
    let mut seen = HashSet::new();
    for (i, usage) in usages.iter().enumerate() {
        let usage_path = path.child("usages").index(i);
        if !usage.as_str().is_some_and(|usage| USAGES.contains(&usage)) {
            errors.push(FieldError::not_supported(usage_path, usage.clone(), USAGES));
        } else if !seen.insert(usage) {
            errors.push(FieldError::duplicate(usage_path, usage.clone()));
        }
    }

    if let Some(seconds) = int(spec, "expirationSeconds").filter(|seconds| *seconds < EXPIRATION_SECONDS_MIN) {
        let detail = "must be at least 600";
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }

    if check::text(spec, "signerName") == "kubernetes.io/legacy-unknown" {
        let detail = "this signer is no longer accepted; choose another";
        errors.push(FieldError::invalid(path.child("signerName"), check::text(spec, "signerName"), detail));
        return;
    }
    required_formatted(errors, spec, "signerName", &path, signer_name);
}

/// `example.com/signer-name`. The path may be a namespace and a name, joined by a dot.
fn signer_name(name: &str) -> Vec<String> {
    const BYTES_MAX: usize = 253 + 1 + 63 + 1 + 253;
    let Some((domain, path)) = name.split_once('/').filter(|(_, path)| !path.contains('/')) else {
        return vec!["must have the form DOMAIN/NAME, such as 'example.com/signer'".into()];
    };

    let labels = domain.split('.').flat_map(names::dns1123_label);
    let mut problems: Vec<String> = labels.chain(path.split('.').flat_map(names::dns1123_subdomain)).take(1).collect();
    if !domain.contains('.') {
        problems.push("needs a domain with a dot, such as example.com".into());
    }
    if domain.len() > 253 || name.len() > BYTES_MAX {
        problems.push(format!("may not be more than {BYTES_MAX} bytes, with a domain of at most 253"));
    }
    problems
}

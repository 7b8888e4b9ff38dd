//! Write validation that needs more than the object: the store, the cluster's configuration or cryptography.

use super::claim_status;
use super::ip_families;
use crate::components::call::Call;
use crate::handlers::state::State;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_api::validate;
use skiff_json::Value;
use skiff_types::meta;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest, X509Error};
use x509_parser::public_key::PublicKey;

const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";
/// The sizes of RSA keys whose signatures ring can verify.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Adds to the `errors` of the kind's own rules, and rejects the write if there are any. Completes a Service's IP
/// families.
pub async fn finish(
    state: &State,
    call: &mut Call,
    new: &mut Value,
    old: Option<&Value>,
    mut errors: Vec<FieldError>,
) -> Result<(), Status> {
    let kind = call.kind.clone();
    if kind.is("", "Service") && call.info.subresource.is_empty() && !errors.is_empty() {
        let address_errors = validate::service_addresses(new);
        if address_errors.is_empty() {
            ip_families::assign_families(&state.config, call, new, old)?;
        } else {
            errors = address_errors;
        }
    }

    if kind.group == "resource.k8s.io" {
        errors.extend(admin_access(state, call.namespace(), new, old).await?);
    }
    if let Some(old) = old.filter(|_| errors.is_empty() && kind.is("resource.k8s.io", "ResourceClaim")) {
        errors = claim_status::authorize(state, call, new, old).await?;
    }
    let is_new_request = old.is_none() && kind.is("certificates.k8s.io", "CertificateSigningRequest");
    if is_new_request && errors.iter().all(|error| error.field != "spec.request") {
        errors
            .extend(signing_request(new).err().map(|reason| FieldError::invalid_without_value("spec.request", reason)));
    }

    if !errors.is_empty() {
        return Err(Status::invalid(&kind.group, &kind.kind, meta::name(old.unwrap_or(new)), &errors));
    }
    ip_families::assign_families(&state.config, call, new, old)
}

/// Admin access reaches devices that other namespaces use, so an administrator must have allowed it by a label.
async fn admin_access(
    state: &State,
    namespace: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<Option<FieldError>, Status> {
    let Some(field) = new_admin_access(new, old) else { return Ok(None) };
    let stored = state.read_key(&keys::object_of("", "namespaces", "", namespace), Consistency::Linearizable).await?;
    let is_allowed = stored.is_some_and(|stored| meta::label(&stored.decode(), ADMIN_ACCESS_LABEL) == Some("true"));
    let detail = format!("admin access to devices requires the label `{ADMIN_ACCESS_LABEL}: true` on the namespace");
    Ok((!is_allowed).then(|| FieldError::forbidden(field, detail)))
}

/// The field of a claim or a claim template by which a write gains admin access. Specs and allocations are immutable.
fn new_admin_access(new: &Value, old: Option<&Value>) -> Option<String> {
    let Some(old) = old else {
        let spec = &new["spec"];
        let requests = meta::list_at(spec.get("spec").unwrap_or(spec), &["devices", "requests"]);
        let index = requests.iter().position(|request| meta::bool_at(request, &["exactly", "adminAccess"]))?;
        // Upstream uses this path for templates too.
        return Some(format!("spec.devices.requests[{index}].adminAccess"));
    };

    let admin_access_index = |claim: &Value| {
        let results = meta::list_at(claim, &["status", "allocation", "devices", "results"]);
        results.iter().position(|result| meta::bool_at(result, &["adminAccess"]))
    };
    let index = admin_access_index(new).filter(|_| admin_access_index(old).is_none())?;
    Some(format!("status.allocation.devices.results[{index}].adminAccess"))
}

/// Parses a PKCS #10 request and verifies its signature.
///
/// Upstream accepts keys that ring cannot verify, such as P-521 and RSA-1024. Those pass, and the signer decides.
fn signing_request(object: &Value) -> Result<(), &'static str> {
    const MALFORMED: &str = "must be a PKCS #10 certificate request in PEM format";
    let pem = skiff_types::base64::decode(meta::str_at(object, &["spec", "request"])).ok_or(MALFORMED)?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).map_err(|_| MALFORMED)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| MALFORMED)?;
    let key = request.certification_request_info.subject_pki.parsed();
    match request.verify_signature() {
        Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm) => Ok(()),
        Err(_) if matches!(key, Ok(PublicKey::RSA(rsa)) if !RSA_BITS.contains(&rsa.key_size())) => Ok(()),
        Err(_) => Err("the signature does not match the request's public key"),
    }
}

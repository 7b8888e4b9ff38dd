//! `certificates.k8s.io`: certificate signing requests.

mod certificate_signing_request;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![certificate_signing_request::kind()]
}

//! `authentication.k8s.io`: token reviews and token requests.

mod self_subject_review;
mod token_request;
mod token_review;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![self_subject_review::kind(), token_review::kind(), token_request::kind()]
}

//! Who somebody is: reviews of tokens, and requests for them.

mod self_subject_review;
mod token_request;
mod token_review;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![self_subject_review::kind(), token_review::kind(), token_request::kind()]
}

//! Servers that answer for a part of the API.

mod api_service;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![api_service::kind()]
}

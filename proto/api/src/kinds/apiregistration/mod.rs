//! `apiregistration.k8s.io`: aggregated API servers.

mod api_service;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![api_service::kind()]
}

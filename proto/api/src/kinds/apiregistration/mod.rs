//! `apiregistration.k8s.io`: aggregated API servers.

mod api_service;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![api_service::kind()]
}

//! Kinds of the API group `discovery.k8s.io`: EndpointSlices.

mod endpoint_slice;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![endpoint_slice::kind()]
}

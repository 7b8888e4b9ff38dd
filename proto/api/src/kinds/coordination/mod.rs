//! `coordination.k8s.io`: Leases for leader election and heartbeats.

mod lease;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![lease::kind()]
}

//! `coordination.k8s.io`: Leases for leader election and heartbeats.

mod lease;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![lease::kind()]
}

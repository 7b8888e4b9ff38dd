//! Cluster DNS on this node, as `skiff doctor` sees it.

use super::dataplane::DataPlane;

/// The DNS server, which runs in the data plane process. Cheap to clone.
#[derive(Clone)]
pub struct Names {
    pub server: DataPlane,
}

//! Handle to this node's cluster DNS, used by `skiff doctor`.

use crate::dataplane::DataPlane;

/// The DNS server, which runs in the data plane process. Cheap to clone.
#[derive(Clone)]
pub struct NodeDns {
    pub server: DataPlane,
}

//! What a node holds every container to, whatever its object says: how much log is kept, and from when on its memory is throttled.

use k8s_openapi::api::core::v1::ResourceRequirements;

use crate::spec::resources::{NodeCapacity, amount};

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bounds {
    /// Size at which a log begins a new file.
    pub log_bytes: u64,
    /// Files of a log, the live one included; at least 2.
    pub log_files: u32,
    /// How far from its request towards its limit a container comes before it is slowed down, 0 to 1; none for never.
    pub memory_throttling: Option<f64>,
    /// A container without a seccomp profile gets `RuntimeDefault`.
    pub seccomp_default: bool,
}

impl Bounds {
    /// `memory.high` as in KEP-2570; 0 for none. Who has asked for all that it may have is not slowed down.
    pub fn memory_high_bytes(self, given: &ResourceRequirements, node: NodeCapacity) -> u64 {
        let limit = amount(given.limits.as_ref(), "memory").filter(|limit| *limit > 0);
        let request = amount(given.requests.as_ref(), "memory").or(limit).unwrap_or(0);
        let room = limit.unwrap_or(node.memory_bytes).saturating_sub(request);
        self.memory_throttling.filter(|_| room > 0).map_or(0, |factor| (request as f64 + factor * room as f64) as u64)
    }
}

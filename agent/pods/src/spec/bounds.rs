//! Node-wide container settings: log rotation, memory throttling and the default seccomp profile.

use crate::spec::resources::{NodeCapacity, amount};
use k8s_openapi::api::core::v1::ResourceRequirements;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ContainerDefaults {
    /// Size at which a log is rotated.
    pub log_bytes: u64,
    /// Number of log files, including the current one; at least 2.
    pub log_files: u32,
    /// The throttling point between request and limit, from 0 to 1. `None` disables throttling.
    pub memory_throttling: Option<f64>,
    /// A container without a seccomp profile gets `RuntimeDefault`.
    pub seccomp_default: bool,
}

impl ContainerDefaults {
    /// `memory.high` as in KEP-2570, or 0 for none. A container whose request equals its limit is not throttled.
    pub fn memory_high_bytes(self, resources: &ResourceRequirements, node: NodeCapacity) -> u64 {
        let limit = amount(resources.limits.as_ref(), "memory").filter(|limit| *limit > 0);
        let request = amount(resources.requests.as_ref(), "memory").or(limit).unwrap_or(0);
        let headroom = limit.unwrap_or(node.memory_bytes).saturating_sub(request);
        self.memory_throttling
            .filter(|_| headroom > 0)
            .map_or(0, |factor| (request as f64 + factor * headroom as f64) as u64)
    }
}

//! The state of replicated storage as users see it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    pub health: Health,
    pub summary: String,
    /// Ceph did not respond, so the state of a machine only shows whether it sends heartbeats.
    pub is_unobserved: bool,
    /// A node's volumes complete no I/O, whatever the state of Ceph.
    pub has_stalled_volumes: bool,
    /// The number of copies of the least protected data.
    pub copies: usize,
    pub rebuilt_percent: Option<u64>,
    pub capacity_bytes: u64,
    /// The sizes of all volumes and snapshots.
    pub reserved_bytes: u64,
    pub used_bytes: u64,
    pub image: String,
    /// The change that is in progress.
    pub activity: Option<String>,
    pub machines: Vec<MachineStatus>,
    /// Each has a cause and the next step.
    pub problems: Vec<String>,
    /// Advice that is not urgent, and raises no alert.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Health {
    #[default]
    Disabled,
    Starting,
    Healthy,
    Rebuilding,
    /// Volumes work, but a copy or a monitor is missing.
    Degraded,
    Unavailable,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineStatus {
    pub node: String,
    pub state: MachineState,
    /// Whether its monitor is in the quorum; `None` if it has none.
    pub monitor: Option<bool>,
    pub disk: Option<String>,
    pub size_bytes: u64,
    pub used_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum MachineState {
    Joining,
    Up,
    Down,
    Leaving,
}

/// Formats bytes for a message.
pub fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mebibytes @ ..1024 => format!("{mebibytes} MiB"),
        mebibytes => format!("{:.1} GiB", mebibytes as f64 / 1024.0),
    }
}

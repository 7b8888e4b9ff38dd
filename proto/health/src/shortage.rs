//! A node's report of a resource that it lacks, or has lacked recently.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Lack {
    Memory,
    Pids,
    /// A pod has reached its own limit of processes.
    PodPids,
    /// Reported only after an eviction, which leaves nothing on the disk to show its cause.
    DiskSpace,
    Cpu,
    DiskTime,
    /// Entries of the conntrack table.
    Connections,
    /// A resource of a later release.
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeShortage {
    pub lack: Lack,
    /// Since it began.
    pub seconds: u64,
    pub consumer: Option<Consumer>,
    /// The pods that have lost a process to it, as `NAMESPACE/NAME`.
    pub stopped: Vec<String>,
}

/// The pod that has most likely caused a shortage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Consumer {
    pub namespace: String,
    pub pod: String,
    /// In bytes, processes, millicores, bytes per second or connections. Both are 0 if it was stopped before it could
    /// be measured.
    pub used: u64,
    pub grown: u64,
}

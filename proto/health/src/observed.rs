//! What nodes and servers measure about themselves and send to every server. Versions are mixed, so these types may
//! only gain fields.

use crate::Problem;
use crate::disk::{DiskHealth, Space};
use crate::placement::Placement;
use crate::process::BusyProcess;
use crate::shortage::NodeShortage;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_base::redact::redact;
use skiff_base::reports::{TaskState, TaskStatus};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// How often machines measure, and servers evaluate.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// A node sends at most this many entries of each list.
pub const ENTRIES_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeHealth {
    /// The node's clock.
    pub now: Timestamp,
    pub disks: Vec<DiskHealth>,
    /// The volumes that have a size of their own.
    pub volumes: Vec<VolumeSpace>,
    pub shortages: Vec<NodeShortage>,
    pub closed_ports: Vec<ClosedPort>,
    /// Whether CNI plugins connect its pods. Skiff cannot tell whether they enforce NetworkPolicies.
    pub uses_cni: bool,
    pub failing_backends: Vec<FailingBackend>,
    pub full_proxy: Vec<FullProxy>,
    /// The nodes whose pod addresses do not respond to this one.
    pub unreachable: Vec<String>,
    /// COMPAT(0.3): those agents omit it.
    pub placement: Option<Placement>,
    pub failing_tasks: Vec<FailingTask>,
    pub busy_processes: Vec<BusyProcess>,
    /// Faults of the host or the agent, each with its next step.
    pub faults: Vec<String>,
    pub bypassed_denials: Vec<BypassedDenial>,
    /// The machines outside the cluster whose connections to pods or cluster IPs the node has recently dropped.
    pub outsiders: Vec<IpAddr>,
    /// The Ingress ports that the host's firewall closes to every other machine.
    pub blocked_ports: Vec<u16>,
    /// Those that it opens only to some, such as a CDN's.
    pub limited_ports: Vec<u16>,
    /// One line for each domain of which no upstream resolver works.
    pub resolver_outages: Vec<String>,
    pub unavailable_images: Vec<UnavailableImage>,
}

/// An image that runs on the node, and that neither the cluster nor a registry would provide to its pod's replacement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UnavailableImage {
    pub namespace: String,
    pub image: String,
    pub reason: String,
    /// With the pull policy `Always`, a node's own copy does not help.
    pub is_always_pulled: bool,
}

/// A rule of the host's firewall that denies a published port, and that the node cannot apply to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BypassedDenial {
    /// For example `5432/tcp`.
    pub port: String,
    pub firewall: String,
    /// The chain of the rule that the node cannot evaluate.
    pub chain: String,
    /// The name of that rule's condition, such as `limit`.
    pub condition: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeSpace {
    pub namespace: String,
    pub claim: String,
    pub space: Space,
}

/// A port to which a site sends a pod's traffic, and on which the pod does not listen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClosedPort {
    pub namespace: String,
    pub pod: String,
    pub port: u16,
    pub is_loopback_only: bool,
}

/// A node's proxy has been at its limit of connections within the last minute, while one site had the most.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FullProxy {
    pub capacity: usize,
    /// The site is a host, or a route as `KIND NAMESPACE/NAME`. Both are empty for connections that named no site.
    pub namespace: String,
    pub site: String,
    /// The number of those connections.
    pub held: usize,
    /// The connections of all sites that it has closed to make room.
    pub closed_idle: u64,
    pub closed_slow: u64,
    pub is_rejecting: bool,
}

/// A pod whose latest requests from this node's Ingress proxy have failed: with a 5xx status, or without a response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailingBackend {
    pub address: SocketAddr,
    /// Otherwise at least half of them have failed.
    pub all_fail: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailingTask {
    /// `server`, `agent` or `data-plane`.
    pub process: String,
    pub task: String,
    pub subject: String,
    pub seconds: u64,
    pub last_error: String,
}

impl FailingTask {
    /// Selects the failing ones of a process's tasks, without the credentials in their errors.
    pub fn among(process: &str, tasks: &[TaskStatus]) -> Vec<FailingTask> {
        let describe = |task: &TaskStatus| FailingTask {
            process: process.into(),
            task: task.name.clone(),
            subject: task.subject.clone(),
            seconds: task.seconds_in_state,
            last_error: task.last_error.as_deref().map(redact).unwrap_or_default(),
        };
        tasks.iter().filter(|task| task.state == TaskState::Failing).map(describe).collect()
    }

    /// Shorter failures are routine during a leader change or a restart.
    pub fn is_persistent(&self) -> bool {
        self.seconds >= 30
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerHealth {
    /// The server's clock.
    pub now: Timestamp,
    pub has_leader: bool,
    pub committed_index: u64,
    pub applied_index: u64,
    /// Why the store accepts no writes.
    pub out_of_space: Option<String>,
    pub disks: Vec<DiskHealth>,
    /// The nodes from which it receives no heartbeats.
    pub silent_nodes: Vec<String>,
    pub failing_tasks: Vec<FailingTask>,
    pub busy_processes: Vec<BusyProcess>,
    /// Where it differs from the cluster's settings, each with its next step.
    pub settings: Vec<String>,
    /// The problems that only this server can evaluate: of its alerts and images and, on the leader, of storage.
    pub problems: Vec<Problem>,
    /// Only the leader orders certificates.
    pub failed_orders: Vec<FailedOrder>,
}

/// The last attempt to get the certificate of a Secret from an ACME CA.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailedOrder {
    pub namespace: String,
    pub secret: String,
    pub reason: String,
    pub retry: Timestamp,
}

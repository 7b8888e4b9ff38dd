//! The observed state of a pod's sandbox, volumes and containers, which determines its next lifecycle actions and
//! survives agent restarts.

use crate::life::addresses::PodIps;
use crate::life::allocation::ResizeRejection;
use crate::life::backoff::Backoff;
use crate::outcome::PodOutcome;
use k8s_openapi::api::core::v1::ResourceRequirements;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use skiff_failover::listening::PortSet;
use std::collections::BTreeMap;

/// The observed state of a pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ObservedPod {
    /// When the agent first saw it.
    pub start_ms: u64,
    /// Namespaces and network.
    pub sandbox: Sandbox,
    /// The pod IPs. `None` without a sandbox or with host networking.
    pub ip: Option<PodIps>,
    /// The IPs shown in the status, retained after termination.
    pub shown_ip: Option<PodIps>,
    /// The state of the pod's volume files.
    pub volumes: Volumes,
    /// Init and main containers; their names are unique in a pod.
    pub containers: BTreeMap<String, ContainerObserved>,
    /// The resources allocated to each container, by name.
    #[serde(default)]
    pub given: BTreeMap<String, ResourceRequirements>,
    /// The allocation as of the last completed resize, or of admission.
    #[serde(default)]
    pub in_force: BTreeMap<String, ResourceRequirements>,
    /// The state of an unfinished resize.
    #[serde(default)]
    pub resize: Resize,
    /// The pod's outcome, once it is terminal.
    pub end: Option<PodOutcome>,
    /// The disruption message, if the node terminated the pod.
    #[serde(default)]
    pub disruption: Option<String>,
    /// Upper limit on the grace period, set by eviction or shutdown.
    #[serde(default)]
    pub grace_seconds_max: Option<u64>,
    /// The active fencing lease request. No container runs without that lease, in this sandbox or a later one.
    #[serde(default)]
    pub lease: Option<String>,
    /// The ports on which it has been seen to listen since a container last started, if it reports them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listening: Option<PortSet>,
    /// Set while the pod waits for its machine.
    #[serde(default)]
    pub suspension: Option<Suspension>,
    /// Why its containers must not run, while a volume of it fills the disk. The next agent decides that anew.
    #[serde(skip)]
    pub awaits_disk: Option<String>,
    /// Whether its kept layers hold data. `None` if it has none.
    #[serde(default)]
    pub writes_data: Option<bool>,
    /// Cleanup is complete.
    pub cleaned: bool,
}

/// The progress of a pod through a shutdown that it outlives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspension {
    /// It is not ready, and its containers stop at this time.
    Stopping { at_ms: u64 },
    /// The machine is back. Its containers start from the images that they ran.
    Resuming,
}

/// The progress of a resize.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resize {
    /// Set while the node cannot allocate the requested resources.
    pub pending: Option<ResizeRejection>,
    /// Set while the allocation is being applied. Holds the last error, or is empty.
    pub progress: Option<String>,
}

/// The state of the pod's namespaces and address.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Sandbox {
    /// Not yet created, or torn down.
    #[default]
    None,
    Creating,
    Ready {
        /// `None` with host networking.
        ip: Option<PodIps>,
    },
    /// Creation failed.
    Failed {
        message: String,
        /// When to try again.
        retry_ms: u64,
        /// Set if the pod waits for data on this node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        awaited: Option<AwaitedData>,
    },
    /// The helper died, and the remains must be removed.
    Lost,
    TearingDown,
}

/// The data without which a pod gets no sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AwaitedData {
    /// A `local-path` volume, by the name of its directory.
    Volume(String),
    /// A Compose service's folder, by its ID.
    Folder(String),
}

/// The state of the files in the pod's volumes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Volumes {
    /// Not yet written.
    #[default]
    None,
    Preparing,
    Ready,
    /// A required object is missing.
    Failed {
        message: String,
        /// When to try again.
        retry_ms: u64,
    },
}

/// The observed state of a container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerObserved {
    pub stage: Stage,
    /// The number of the latest instance, starting at 0.
    pub attempt: u32,
    /// The restart count.
    pub restarts: u32,
    /// The exit of the previous instance.
    pub last: Option<Exit>,
    /// The image that the latest instance started with, as named in the spec.
    pub image: String,
    /// The resolved image reference.
    pub image_ref: String,
    /// The startup probe, if any, has succeeded.
    pub started: bool,
    /// The readiness probe, if any, is passing.
    pub ready: bool,
    /// The resources applied to the latest instance. `None` for containers that cannot have resources.
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// The pod-level resources whose limits the newest instance has inherited.
    #[serde(default)]
    pub inherited: Option<ResourceRequirements>,
    /// The container was stopped for replacement, and restarts immediately regardless of the restart policy.
    #[serde(default)]
    pub replaced: bool,
    /// The container had finished permanently when the pod restarted.
    #[serde(default)]
    pub left_behind: bool,
    /// Restart backoff.
    pub backoff: Backoff,
    /// Image pull backoff.
    pub image_backoff: Backoff,
}

/// The state of the latest instance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Stage {
    /// Not started yet.
    Waiting {
        /// `ContainerCreating`, `ErrImagePull`, ...
        reason: String,
        /// May be empty.
        message: String,
        /// The earliest next attempt; 0 means immediately.
        retry_ms: u64,
        /// When the wait started.
        since_ms: u64,
    },
    /// The image, environment and process are being prepared.
    Starting,
    Running {
        started_ms: u64,
        /// It is being stopped.
        killing: bool,
    },
    Exited(Exit),
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Waiting { reason: String::new(), message: String::new(), retry_ms: 0, since_ms: 0 }
    }
}

/// The termination state of a container instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The runtime's id.
    pub id: String,
    /// 0 to 255.
    pub code: i32,
    /// The terminating signal, or 0.
    pub signal: i32,
    /// `Completed`, `Error`, `OOMKilled`, `StartError`, ...
    pub reason: String,
    /// The termination message.
    pub message: String,
    pub started_ms: u64,
    pub finished_ms: u64,
    /// The node stopped the instance because its post-start hook failed in this way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook_failure: Option<String>,
    /// The instance was killed because the node ran out of memory, and not at a limit of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacked_node_memory: bool,
}

impl Exit {
    /// Why the instance did not start, which its log cannot show.
    pub fn start_error(&self) -> Option<&str> {
        if self.reason == "StartError" { Some(&self.message) } else { self.hook_failure.as_deref() }
    }
}

impl ContainerObserved {
    /// Whether the container is starting or running.
    pub fn active(&self) -> bool {
        matches!(self.stage, Stage::Starting | Stage::Running { .. })
    }

    /// The exit of the latest instance, if it has exited.
    pub fn exit(&self) -> Option<&Exit> {
        match &self.stage {
            Stage::Exited(exit) => Some(exit),
            _ => None,
        }
    }
}

/// The ID of an instance in pod status and log names: 64 hexadecimal digits, as log collectors expect.
pub fn public_id(pod_uid: &str, container_id: &str) -> String {
    hex::encode(Sha256::digest(format!("{pod_uid}/{container_id}")))
}

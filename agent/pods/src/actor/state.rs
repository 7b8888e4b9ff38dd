//! State and event types of the per-pod worker task (`PodActor`).

use super::record_writer::RecordWriter;
use crate::context::Context;
use crate::life::allocation::PodAllocation;
use crate::life::backoff::Backoff;
use crate::life::fit::Occupant;
use crate::life::listening::MeasuredPorts;
use crate::life::observed::ObservedPod;
use crate::pressure::conditions::{MemoryKill, PressureState};
use crate::probes::probe::ProbeUpdate;
use crate::spec::translate::PodPaths;
use crate::steps::preconditions::Blocked;
use crate::steps::prepare;
use crate::steps::start::{StartError, Started};
use crate::streams::directory::PodDirectory;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use skiff_runtime::{Pod as RuntimePod, PodState as RuntimeState};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The desired state of one pod.
#[derive(Debug, Clone, Default)]
pub struct PodInput {
    pub pod: Arc<Pod>,
    /// The pod is no longer in the desired state.
    pub removed: bool,
    /// The volume of one of its PVCs is not known yet.
    pub lacks_volumes: bool,
    /// Incremented when a referenced object changes.
    pub objects: u64,
}

/// The result of a subtask.
pub(super) enum Event {
    Sandbox(Result<(RuntimePod, Option<Vec<IpAddr>>), prepare::SandboxError>),
    /// The pod must wait for its data or for another pod.
    Blocked(Blocked),
    TornDown,
    /// The pod has lost this address, as when the node gets another pod range.
    AddressLost(Vec<IpAddr>),
    Files {
        first: bool,
        result: Result<u64, String>,
    },
    Started {
        name: String,
        attempt: u32,
        result: Result<Started, StartError>,
    },
    Probe {
        name: String,
        attempt: u32,
        update: ProbeUpdate,
    },
    /// The fencing lease request that is now armed, or `None` if the lease was released.
    Leased(Option<String>),
    /// The pod exceeded a storage limit, with the eviction message.
    Evicted(String),
    /// Its kept layers hold data.
    WroteData,
}

/// Tasks tied to one container instance.
#[derive(Default)]
pub(super) struct ContainerTasks {
    pub(super) probes: Option<AbortOnDropHandle<()>>,
    pub(super) kill: Option<(AbortOnDropHandle<()>, u64)>,
    pub(super) cancel: CancellationToken,
    /// The failure of the post-start hook, for which the instance is being stopped.
    pub(super) hook_failure: Option<String>,
}

/// The worker for one pod.
pub struct PodActor {
    pub(super) ctx: Arc<Context>,
    pub(super) directory: PodDirectory,
    pub(super) input: watch::Receiver<PodInput>,
    pub(super) current: PodInput,
    pub(super) paths: PodPaths,
    pub(super) observed: ObservedPod,
    pub(super) sandbox: Option<RuntimePod>,
    pub(super) fencing: Fencing,
    pub(super) states: Option<watch::Receiver<RuntimeState>>,
    /// Monitors the pod's ephemeral storage usage.
    pub(super) storage: Option<AbortOnDropHandle<()>>,
    pub(super) data_watch: Option<AbortOnDropHandle<()>>,
    /// Signals evictions and node shutdown.
    pub(super) pressure_state: watch::Receiver<PressureState>,
    pub(super) last_memory_kill: Option<MemoryKill>,
    pub(super) live: BTreeMap<String, ContainerTasks>,
    /// The node sends the ports on which the pod listens here.
    pub(super) measured_ports: watch::Sender<MeasuredPorts>,
    pub(super) reported: PodStatus,
    /// Whether this agent has sent that status.
    pub(super) has_reported: bool,
    /// Set while that status is held back, because the next one will probably replace it: the time at which it is due.
    pub(super) report_ms: Option<u64>,
    /// The request for the pod's first tokens, which runs while its sandbox is created.
    pub(super) tokens: Option<prepare::TokenTask>,
    pub(super) record: RecordWriter,
    pub(super) saved: Option<ObservedPod>,
    /// The node resources allocated to the pod.
    pub(super) allocation: PodAllocation,
    /// Its entry among the admitted pods.
    pub(super) occupant: Occupant,
    /// When a container whose image was changed may be stopped.
    pub(super) replace_ms: u64,
    /// When to retry a failed resize.
    pub(super) resize_retry_ms: u64,
    /// When files must be rewritten to renew their tokens.
    pub(super) renew_ms: u64,
    /// When this actor was created.
    pub(super) created_ms: u64,
    /// When termination of the pod's first container started.
    pub(super) stopping_since_ms: Option<u64>,
    pub(super) refreshing: bool,
    /// The file refresh in flight is for a sandbox that no longer exists.
    pub(super) refresh_is_stale: bool,
    /// Inputs changed during the file refresh.
    pub(super) refresh_again: bool,
    /// Why the pod is waiting for its sandbox, and when that was last reported.
    pub(super) blocked: Option<(String, u64)>,
    pub(super) sandbox_backoff: Backoff,
    pub(super) files_backoff: Backoff,
    /// The pod was terminal before this agent saw it, so its status is not written.
    pub(super) skip_status: bool,
    pub(super) events: mpsc::Receiver<Event>,
    pub(super) sender: mpsc::Sender<Event>,
}

/// The actor's view of its sandbox's fencing lease.
#[derive(Default)]
pub(super) struct Fencing {
    pub(super) lease_holder: Option<AbortOnDropHandle<()>>,
    /// The renewal task has released the lease and exited.
    pub(super) released: bool,
    /// Whether the containers were last seen frozen, and the helper's count of freezes then.
    pub(super) seen: Option<(bool, u32)>,
}

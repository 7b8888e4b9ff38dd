//! State and events of a pod's actor, the task that drives one pod.

use crate::context::Context;
use crate::life::allocation::Share;
use crate::life::backoff::Backoff;
use crate::life::fit::Occupant;
use crate::life::observed::Observed;
use crate::pressure::conditions::Strain;
use crate::probes::probe::News;
use crate::spec::translate::PodPaths;
use crate::steps::prepare;
use crate::steps::start::{StartError, Started};
use crate::streams::visible::Directory;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use skiff_runtime::{Pod as RuntimePod, PodState as RuntimeState};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The level as far as one pod is concerned.
#[derive(Debug, Clone, Default)]
pub struct Input {
    /// Its object.
    pub pod: Arc<Pod>,
    /// It is not on the list any more.
    pub removed: bool,
    /// The volume of one of its claims is not there yet.
    pub lacks_volumes: bool,
    /// Counts changes of the objects that it refers to.
    pub objects: u64,
}

/// What comes back from a pod's tasks.
pub(super) enum Event {
    Sandbox(Result<(RuntimePod, Option<Vec<IpAddr>>), prepare::SandboxError>),
    TornDown,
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
        news: News,
    },
    /// The request for a fencing lease that is armed now; None: the lease was released.
    Leased(Option<String>),
    /// It took too much of the node, and of what.
    Evicted(String),
}

/// Tasks that live as long as a container's instance.
#[derive(Default)]
pub(super) struct Live {
    pub(super) probes: Option<AbortOnDropHandle<()>>,
    pub(super) kill: Option<(AbortOnDropHandle<()>, u64)>,
    pub(super) cancel: CancellationToken,
}

/// One pod's task.
pub struct Actor {
    pub(super) ctx: Arc<Context>,
    pub(super) directory: Directory,
    pub(super) input: watch::Receiver<Input>,
    pub(super) current: Input,
    pub(super) paths: PodPaths,
    pub(super) observed: Observed,
    pub(super) made: Option<RuntimePod>,
    pub(super) fencing: Fencing,
    pub(super) states: Option<watch::Receiver<RuntimeState>>,
    /// Looks at what the pod writes.
    pub(super) storage: Option<AbortOnDropHandle<()>>,
    /// Says when the pod has to go for the node's sake.
    pub(super) strain: watch::Receiver<Strain>,
    pub(super) live: BTreeMap<String, Live>,
    pub(super) reported: PodStatus,
    /// Whether this agent has told the status since it started.
    pub(super) told: bool,
    pub(super) saved: Option<Observed>,
    /// What the pod has of the node.
    pub(super) share: Share,
    /// Its entry among the admitted pods.
    pub(super) occupant: Occupant,
    /// When a container whose image was changed may be stopped.
    pub(super) replace_ms: u64,
    /// When limits that could not be put in force are tried again.
    pub(super) resize_retry_ms: u64,
    /// When files want to be written again for their tokens.
    pub(super) renew_ms: u64,
    /// When the first container was asked to end with the pod.
    pub(super) stopping_since_ms: Option<u64>,
    pub(super) refreshing: bool,
    /// The files that are being written are those of a sandbox that has gone.
    pub(super) refreshing_in_vain: bool,
    /// Something changed while they were being written.
    pub(super) refresh_again: bool,
    pub(super) sandbox_backoff: Backoff,
    pub(super) files_backoff: Backoff,
    /// The pod was over before this agent ever saw it: its status is not ours to write.
    pub(super) quiet: bool,
    pub(super) events: mpsc::Receiver<Event>,
    pub(super) sender: mpsc::Sender<Event>,
}

/// What the pod's task knows of its sandbox's lease.
#[derive(Default)]
pub(super) struct Fencing {
    pub(super) keeper: Option<AbortOnDropHandle<()>>,
    /// The keeper has released the lease, and ended.
    pub(super) released: bool,
    /// Whether the containers were last seen frozen, and the helper's count of freezes then.
    pub(super) seen: Option<(bool, u32)>,
}

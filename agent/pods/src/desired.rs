//! What comes in (a level: everything this node should run) and what goes out (news).

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Pod, PodStatus, Secret, Service};

use crate::objects::Objects;
use crate::pressure::conditions::Pressure;

/// Everything that this node should run and what those pods refer to. Always complete; the newest replaces all before it.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// Pods bound to this node.
    pub pods: Objects<Pod>,
    /// Those that the pods refer to (others do no harm); `kube-root-ca.crt` among them.
    pub config_maps: Objects<ConfigMap>,
    /// Those that the pods refer to, pull secrets included.
    pub secrets: Objects<Secret>,
    /// For the environment variables of services.
    pub services: Objects<Service>,
    /// By the claims that pods name: the volume that each is bound to.
    pub volumes: Objects<PersistentVolume>,
    /// Volumes whose data are to be removed here.
    pub removals: Objects<PersistentVolume>,
    /// The servers' state of which this is.
    pub revision: u64,
    /// The list of pods is known to be whole. Until then nothing is stopped for not being in it.
    pub synced: bool,
}

impl Desired {
    /// Whether a pod may have something to do since `before`. For services none has: they are read when a container starts.
    pub fn concerns_pods(&self, before: &Desired) -> bool {
        let same = self.pods == before.pods && self.config_maps == before.config_maps && self.secrets == before.secrets;
        let kept = self.volumes == before.volumes && self.removals == before.removals;
        !same || !kept || self.synced != before.synced
    }
}

/// News of a pod, or of the node.
#[derive(Debug, Clone)]
pub enum Report {
    /// What the node is short of now.
    Pressure(Pressure),
    /// The pod's status changed.
    PodStatus {
        /// Namespace.
        namespace: String,
        /// Name.
        name: String,
        /// Which pod of that name.
        uid: String,
        /// All of it.
        status: Box<PodStatus>,
    },
    /// Something for people.
    Event(PodEvent),
    /// The data of a volume that is being deleted are removed.
    VolumeGone {
        /// The volume's name.
        name: String,
        /// Which volume of that name.
        uid: String,
    },
    /// A deleted pod has stopped and left nothing behind: its object can go.
    PodGone {
        /// Namespace.
        namespace: String,
        /// Name.
        name: String,
        /// Which pod of that name.
        uid: String,
    },
}

/// An event about a pod (without a name: about the node), with the reasons that people know from the kubelet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodEvent {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Which pod of that name.
    pub uid: String,
    /// `spec.containers{web}`, or empty for the pod itself.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, `Started`, `Unhealthy`, ...
    pub reason: String,
    /// A sentence.
    pub message: String,
    /// Which event this is, among those of this node: a later report of the same series has the same name.
    pub series: String,
    /// How often it has happened so far, from 1.
    pub count: u32,
    /// When it happened first, and last: milliseconds since the epoch.
    pub first_ms: u64,
    /// As above.
    pub last_ms: u64,
}

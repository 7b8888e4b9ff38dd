//! The pod manager's input (the node's desired state) and output (reports).

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Pod, PodStatus, Secret, Service};

use crate::objects::ObjectMap;
use crate::pressure::conditions::Pressure;

/// The pods that this node should run and the objects that they reference. Each value is a full snapshot that replaces
/// the previous one.
#[derive(Debug, Clone, Default)]
pub struct DesiredState {
    /// Pods bound to this node.
    pub pods: ObjectMap<Pod>,
    /// Referenced ConfigMaps, including `kube-root-ca.crt`. Extra ones are harmless.
    pub config_maps: ObjectMap<ConfigMap>,
    /// Referenced Secrets, including pull secrets.
    pub secrets: ObjectMap<Secret>,
    /// Used for Service environment variables.
    pub services: ObjectMap<Service>,
    /// The bound volume of each PVC that pods reference, keyed by PVC.
    pub volumes: ObjectMap<PersistentVolume>,
    /// Volumes whose data must be deleted on this node.
    pub removals: ObjectMap<PersistentVolume>,
    /// The store revision of this snapshot.
    pub revision: u64,
    /// The pod list is complete. Until then, no pod is stopped for being absent from it.
    pub synced: bool,
}

impl DesiredState {
    /// Whether a change since `before` may affect pods. Services do not, because they are read only at container start.
    pub fn affects_pods(&self, before: &DesiredState) -> bool {
        let same = self.pods == before.pods && self.config_maps == before.config_maps && self.secrets == before.secrets;
        let same_volumes = self.volumes == before.volumes && self.removals == before.removals;
        !same || !same_volumes || self.synced != before.synced
    }
}

/// An update about a pod or the node.
#[derive(Debug, Clone)]
pub enum Report {
    /// The node's current pressure conditions.
    Pressure(Pressure),
    /// The pod's status changed.
    PodStatus {
        namespace: String,
        name: String,
        uid: String,
        /// The complete status.
        status: Box<PodStatus>,
    },
    /// A Kubernetes event.
    Event(PodEvent),
    /// The data of a volume that is being deleted has been removed.
    VolumeGone { name: String, uid: String },
    /// A deleted pod has been stopped and cleaned up, so its object can be removed.
    PodGone { namespace: String, name: String, uid: String },
}

/// An event about a pod, or about the node if `name` is empty. Reasons match the kubelet's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodEvent {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// `spec.containers{web}`, or empty for the pod itself.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, `Started`, `Unhealthy`, ...
    pub reason: String,
    pub message: String,
    /// The series name, unique on this node. Repeated events reuse it.
    pub series: String,
    /// The number of occurrences, starting at 1.
    pub count: u32,
    /// The first occurrence, in milliseconds since the epoch.
    pub first_ms: u64,
    /// The last occurrence, in milliseconds since the epoch.
    pub last_ms: u64,
}

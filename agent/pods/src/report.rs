//! The pod manager's output.

use crate::events::PodEvent;
use crate::pressure::conditions::Pressure;
use k8s_openapi::api::core::v1::PodStatus;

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

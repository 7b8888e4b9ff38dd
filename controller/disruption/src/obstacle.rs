//! Why a pod gets no replacement that runs.

use crate::needs::Need;
use skiff_reconcile::failover::Wait;
use skiff_view::Key;

#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    Policy(Wait),
    Missing(Need),
    /// The name of a PVC that is deleted as soon as the pod stops.
    DeletedClaim(String),
    /// The error with which admission rejects the replacement.
    Rejected(String),
    /// The scheduler's message.
    NoRoom(String),
    /// The template has a `nodeName`.
    NamesNode,
    /// The pod writes to a `hostPath`.
    HostData,
    /// Its files outside volumes cannot follow it.
    Files,
    /// It has a single-node volume in common with this pod, which does not move.
    SharedVolume(Key),
    /// The replacement of this pod takes its place.
    Preempted(Key),
    OtherScheduler,
    UnconfirmedLease,
    MostNodesSilent,
    NoQuorum,
}

impl Obstacle {
    /// Completes "because".
    pub fn cause(&self) -> String {
        match self {
            Obstacle::Policy(wait) => wait.cause(),
            Obstacle::Missing(need) => format!("it cannot start again without {need}, which does not exist"),
            Obstacle::DeletedClaim(name) => format!("its PVC {name} is deleted as soon as it stops"),
            Obstacle::Rejected(error) => format!("its replacement is rejected: {error}"),
            Obstacle::NoRoom(message) => format!("no other node has room for it ({})", message.trim_end_matches('.')),
            Obstacle::NamesNode => "its template has a nodeName".into(),
            Obstacle::HostData => "only its machine has the data in its writable hostPath".into(),
            Obstacle::Files => "its files outside volumes cannot follow it".into(),
            Obstacle::SharedVolume(pod) => format!("it shares a volume with the pod {pod}, which does not move"),
            Obstacle::Preempted(pod) => format!("the replacement of the pod {pod} preempts it"),
            Obstacle::OtherScheduler => "another scheduler places it".into(),
            Obstacle::UnconfirmedLease => "its node has not confirmed a lease for it".into(),
            Obstacle::MostNodesSilent => "no pod is replaced while more than half of the nodes are silent".into(),
            Obstacle::NoQuorum => "it needs the API to move".into(),
        }
    }

    /// The next step as a sentence, if there is a single one.
    pub fn fix(&self) -> Option<String> {
        match self {
            Obstacle::Policy(wait) => wait.fix(),
            Obstacle::Missing(_) => Some("Create it again".into()),
            Obstacle::DeletedClaim(_) => Some("Copy its data into a new PVC while the pod runs".into()),
            Obstacle::NamesNode => Some("Remove that".into()),
            Obstacle::NoQuorum => Some("Run three servers, or a replica elsewhere".into()),
            _ => None,
        }
    }

    /// Whether even the existing pod would not start again on its own node.
    pub fn prevents_restart(&self) -> bool {
        matches!(self, Obstacle::Missing(need) if need.kind.is_namespaced())
    }
}

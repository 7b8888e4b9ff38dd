//! Incidents as they are stored and served. Servers of different versions read each other's, so they only gain fields.

use crate::{Right, Route};
use serde::{Deserialize, Serialize};

/// Needs `list` on the pods of the namespace. With [`Filter::watch`], the response is a line with a report, and then
/// another for each change.
pub static REPORT: Route<Filter, Report> = Route::query("/skiff/timeline").needs(Right::PerQuery);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// Empty for all namespaces.
    pub namespace: String,
    /// A [`Report::revision`].
    pub after: u64,
    pub watch: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The server's time.
    pub now_ms: i64,
    /// A request with this as `after` omits the incidents that are still the same.
    pub revision: u64,
    /// Whether the requester may read Ingress rates.
    pub has_traffic_access: bool,
    /// Newest first.
    pub incidents: Vec<Incident>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IncidentType {
    #[default]
    Failover,
    Rollout,
    Leader,
    /// A value of a newer release.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The node sends heartbeats again.
    Returned,
    Complete,
    /// Another rollout of the workload began.
    Superseded,
    /// The node or the workload was deleted.
    Deleted,
    /// A value of a newer release.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Incident {
    /// Unique, and ordered by time.
    pub id: String,
    pub r#type: IncidentType,
    /// The subject: a `Node`, a workload, or the `Server` that became the leader.
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
    /// The last heartbeat of the node or the former leader if it is known, and otherwise `detected_ms`.
    pub start_ms: i64,
    /// When the node was declared lost, the template changed or the election began.
    pub detected_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// When the last replacement of a failover was ready and had its endpoint. Set by [`Incident::restricted`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_leader: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Why Skiff itself started a rollout: a rollback, or a changed ConfigMap or Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Nodes that were lost soon after this one and have no incident of their own.
    pub other_nodes: u32,
    /// The leader changed meanwhile, so steps may be missing and the end may be late.
    pub interrupted: bool,
    /// The phases that belong to no workload.
    pub phases: Vec<Phase>,
    pub workloads: Vec<Workload>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Rates>,
}

/// A pod's top-level controller, or a pod without one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Workload {
    pub uid: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// Its pods on the lost node, or the desired pods of a rollout.
    pub replicas: u32,
    /// Over all its pods, in the order of [`Step`].
    pub phases: Vec<Phase>,
    /// [`Step::Fence`] and [`Step::Attach`]. COMPAT(0.2): that release cannot decode `phases` with them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub storage_phases: Vec<Phase>,
    /// Why its new pods do not work, or did not when they were removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The first new pods.
    pub pods: Vec<PodPhases>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodPhases {
    pub name: String,
    pub node: String,
    pub phases: Vec<Phase>,
}

/// Each step names the wait that it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// From the last heartbeat until the node or the leader counts as lost.
    Detection,
    Election,
    /// Until the new leader has applied the log and runs the controllers.
    Takeover,
    /// Until a lost or terminating pod's endpoint is not ready.
    Withdrawal,
    /// Until a new pod exists.
    Creation,
    Scheduling,
    /// Until its phase is `Running`.
    Start,
    Readiness,
    /// Until it is a ready endpoint.
    Endpoint,
    /// From the node's return until an original pod is a ready endpoint again.
    Restoration,
    /// Until the leases of a lost pod with a replicated volume have ended, and it is deleted.
    Fence,
    /// Until the new pod's node has blocklisted the volume's previous writer and mounted it.
    Attach,
    /// A value of a newer release.
    #[serde(other)]
    Unknown,
}

/// One step of one or more pods: from the first one's beginning to the last one's end.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Phase {
    pub step: Step,
    pub from_ms: i64,
    pub to_ms: i64,
    /// The duration for the slowest pod.
    pub longest_ms: i64,
    pub count: u32,
}

/// Ingress and Gateway requests per second in the whole cluster, at equal intervals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rates {
    pub from_ms: i64,
    pub step_ms: i64,
    pub requests: Vec<f64>,
    /// Responses with a 5xx status, and requests that the client abandoned before the response.
    pub errors: Vec<f64>,
}

impl Phase {
    /// A clock that was set back gives a duration of zero.
    pub fn new(step: Step, from_ms: i64, to_ms: i64) -> Phase {
        let from_ms = from_ms.min(to_ms);
        Phase { step, from_ms, to_ms, longest_ms: to_ms - from_ms, count: 1 }
    }
}

impl Workload {
    /// The number of pods that have completed a step.
    pub fn count(&self, step: Step) -> u32 {
        self.phases.iter().find(|phase| phase.step == step).map_or(0, |phase| phase.count)
    }

    /// The number of new pods that became ready. One of the two steps may be missing after a leader change.
    pub fn replaced(&self) -> u32 {
        self.count(Step::Readiness).max(self.count(Step::Endpoint))
    }

    /// The number of new pods that have not become ready.
    pub fn unready(&self) -> u32 {
        self.count(Step::Creation).saturating_sub(self.replaced())
    }

    /// All its phases, each storage phase before the step that waits for it.
    pub fn all_phases(&self) -> Vec<Phase> {
        let mut ordered = [&self.storage_phases[..], &self.phases].concat();
        ordered.sort_by_key(|phase| match phase.step {
            Step::Fence => Step::Creation,
            Step::Attach => Step::Start,
            step => step,
        });
        ordered
    }

    pub fn add(&mut self, new_phase: Phase) {
        let is_storage = matches!(new_phase.step, Step::Fence | Step::Attach);
        let phases = if is_storage { &mut self.storage_phases } else { &mut self.phases };

        match phases.binary_search_by_key(&new_phase.step, |phase| phase.step) {
            Err(index) => phases.insert(index, new_phase),
            Ok(index) => {
                let merged = &mut phases[index];
                merged.from_ms = merged.from_ms.min(new_phase.from_ms);
                merged.to_ms = merged.to_ms.max(new_phase.to_ms);
                merged.longest_ms = merged.longest_ms.max(new_phase.longest_ms);
                merged.count += 1;
            }
        }
    }
}

impl Incident {
    /// Whether it has a value of a newer release, which a server must not write back.
    pub fn is_from_newer_release(&self) -> bool {
        let mut phases = self.workloads.iter().flat_map(Workload::all_phases).chain(self.phases.iter().copied());
        self.r#type == IncidentType::Unknown
            || self.outcome == Some(Outcome::Unknown)
            || phases.any(|phase| phase.step == Step::Unknown)
    }

    /// All recorded times, in no order.
    pub fn times(&self) -> impl Iterator<Item = i64> {
        let phases = self.workloads.iter().flat_map(|workload| &workload.phases);
        phases.map(|phase| phase.to_ms).chain([self.detected_ms]).chain(self.end_ms)
    }

    /// The part that a requester may see who can list the pods of `namespace`, or of all namespaces.
    pub fn restricted(mut self, namespace: Option<&str>, may_list_nodes: bool) -> Option<Incident> {
        self.workloads.retain(|workload| namespace.is_none_or(|namespace| workload.namespace == namespace));
        if self.workloads.is_empty() && (namespace.is_some() || !may_list_nodes) {
            return None;
        }

        if !may_list_nodes {
            self.other_nodes = 0;
        }

        let is_replaced = |workload: &Workload| workload.unready() == 0 && workload.failure.is_none();
        if self.r#type == IncidentType::Failover && self.workloads.iter().all(is_replaced) {
            let phases = self.workloads.iter().flat_map(|workload| &workload.phases);
            let serving = phases.filter(|phase| matches!(phase.step, Step::Readiness | Step::Endpoint));
            self.recovered_ms = serving.map(|phase| phase.to_ms).max();
        }

        Some(self)
    }
}

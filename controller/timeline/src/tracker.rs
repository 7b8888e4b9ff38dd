//! Follows the pods and endpoints of one workload during one incident, and records the time of each step.

use serde::Deserialize;
use skiff_reconcile::{NODE_LOST, serving};
use skiff_routes::timeline::{Incident, IncidentType, Phase, PodPhases, Step, Workload};
use skiff_view::{Change, Identity, Lease, Pod, Trouble, View};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The number of pods that are recorded by name, for a workload and for an incident.
const NAMED_PER_WORKLOAD: usize = 8;
const NAMED_PER_INCIDENT: usize = 40;
const NAME_BYTES_MAX: usize = 253;

#[derive(Default)]
pub(crate) struct Tracker {
    pub incident: String,
    /// The workload's UID.
    pub workload: String,
    /// The pods with steps to come, by UID.
    pods: HashMap<String, Progress>,
    /// The UIDs of the pods on the lost node.
    lost: Vec<String>,
    /// The UIDs that their spares refer to.
    origins: HashSet<String>,
    /// When one of the lost pods was last removed.
    removed_ms: Option<i64>,
    /// The UIDs of the new pods that have yet to attach their replicated volumes.
    attaching: HashSet<String>,
    /// The new pods by UID, each with its failure. It outlasts a pod that is removed while it fails.
    failures: BTreeMap<String, Option<String>>,
}

struct Progress {
    next: Step,
    /// `None` if the previous step was not observed.
    since_ms: Option<i64>,
    /// Its index in [`Workload::pods`].
    pod_index: Option<usize>,
}

/// The fields of an EndpointSlice that trackers read.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Slice {
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Endpoint {
    target_ref: Target,
    conditions: Conditions,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Target {
    uid: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Conditions {
    ready: Option<bool>,
}

/// The kind, name and UID of a pod's workload.
pub(crate) fn workload_of<'v>(view: &'v View, pod: &'v Identity) -> (&'v str, &'v str, &'v str) {
    let Some(owner) = pod.controller() else { return ("Pod", &pod.key.name, &pod.uid) };
    // Owner references are free text: they may name an object of another namespace, or have any length.
    let replica_set = (owner.kind == "ReplicaSet").then(|| view.identity(&owner.uid)).flatten();
    let top_owner = replica_set
        .filter(|replica_set| replica_set.key.namespace == pod.key.namespace)
        .and_then(|replica_set| replica_set.controller())
        .unwrap_or(owner);
    let truncate = |text: &'v str| &text[..text.floor_char_boundary(NAME_BYTES_MAX)];
    (truncate(&top_owner.kind), truncate(&top_owner.name), truncate(&top_owner.uid))
}

/// The first step that a new pod has not completed.
fn next_step(view: &View, pod: &Pod) -> Step {
    match &pod.node {
        None => Step::Scheduling,
        Some(_) if pod.is_ready() && serving::missing_ports(view, pod).is_empty() => Step::Endpoint,
        Some(_) if &*pod.phase == "Running" => Step::Readiness,
        Some(_) => Step::Start,
    }
}

/// Leaves out messages, which are long and change often.
fn failure_of(pod: &Pod) -> Option<String> {
    Some(match pod.trouble.as_deref()? {
        Trouble::Preparing { .. } | Trouble::Resting => return None,
        Trouble::Unschedulable { .. } => "a new pod cannot be scheduled".into(),
        Trouble::Blocked { container, message } => {
            let reason: String = message.chars().take_while(char::is_ascii_alphanumeric).collect();
            format!("container {container} cannot start ({reason})")
        }
        Trouble::Crashing { container, start_error: Some(_), .. } => {
            format!("container {container} cannot start (StartError)")
        }
        Trouble::Crashing { container, is_out_of_memory: true, .. } => {
            format!("container {container} ran out of memory")
        }
        Trouble::Crashing { container, exit_code, .. } => format!("container {container} exited with code {exit_code}"),
    })
}

impl Tracker {
    pub fn new(incident: &str, workload: &str) -> Tracker {
        let incident = incident.to_owned();
        let workload = workload.to_owned();
        Tracker { incident, workload, ..Tracker::default() }
    }

    /// Adds a pod of the lost node, whose next step is `next`.
    pub fn add_lost(&mut self, pod: &Pod, next: Step, since_ms: Option<i64>) {
        let uid = &pod.identity.uid;
        self.lost.push(uid.clone());
        self.origins.insert(pod.replica_id().to_owned());
        if pod.ready.as_ref().is_some_and(|ready| ready.holds || ready.reason.as_deref() == Some(NODE_LOST)) {
            self.pods.insert(uid.clone(), Progress { next, since_ms, pod_index: None });
        }
    }

    /// Continues a former leader's work from the present state of the pods.
    pub fn resume(incident: &Incident, workload: &Workload, view: &View) -> Tracker {
        let mut tracker = Tracker::new(&incident.id, &workload.uid);
        let owners = view.dependents(&workload.uid).map(|owned| owned.uid.as_str()).chain([workload.uid.as_str()]);
        let bare_pod = view.identity(&workload.uid).filter(|_| workload.kind == "Pod");
        let bare_pod = bare_pod.and_then(|identity| view.pods.get(&identity.key));

        for pod in owners.flat_map(|owner| view.pods_of(owner).map(|(_, pod)| pod)).chain(bare_pod) {
            let is_new = pod.created.is_some_and(|created| created.as_second() >= incident.detected_ms / 1000);
            if incident.r#type == IncidentType::Failover && pod.node.as_deref() == Some(&incident.name) {
                if workload.count(Step::Withdrawal) > workload.count(Step::Restoration) {
                    tracker.add_lost(pod, Step::Restoration, None);
                } else {
                    tracker.add_lost(pod, Step::Withdrawal, None);
                }
            } else if is_new && next_step(view, pod) != Step::Endpoint {
                let pod_index = workload.pods.iter().position(|recorded| recorded.name == pod.identity.key.name);
                let next = next_step(view, pod);
                let previous = pod_index.and_then(|index| workload.pods[index].phases.last());
                let since_ms = previous.filter(|phase| phase.step as u8 + 1 == next as u8).map(|phase| phase.to_ms);
                tracker.pods.insert(pod.identity.uid.clone(), Progress { next, since_ms, pod_index });
                tracker.failures.insert(pod.identity.uid.clone(), failure_of(pod));
            }
        }
        tracker
    }

    pub fn awaits_endpoints(&self) -> bool {
        !self.pods.is_empty()
    }

    pub fn awaits_restoration(&self) -> bool {
        self.pods.values().any(|progress| progress.next == Step::Restoration)
    }

    /// Whether a pod that was just created belongs to the incident.
    fn is_replacement(&self, incident: &Incident, workload: &Workload, pod: &Pod, view: &View) -> bool {
        let created_count = workload.count(Step::Creation);
        if incident.r#type == IncidentType::Rollout {
            return pod.spare_for.is_none() && (incident.end_ms.is_none() || created_count < workload.replicas);
        }
        let remaining = || self.lost.iter().filter(|uid| view.identity(uid).is_some_and(|pod| !pod.deleting)).count();
        match &pod.spare_for {
            Some(origin) => self.origins.contains(&**origin),
            None => created_count as usize + remaining() < workload.replicas as usize,
        }
    }

    /// Applies a change to one of the workload's pods, and returns whether the incident changed. `view` may be newer
    /// than the change.
    pub fn pod_changed(&mut self, incident: &mut Incident, change: &Change, view: &View, now_ms: i64) -> bool {
        let Some(index) = incident.workloads.iter().position(|workload| workload.uid == self.workload) else {
            return false;
        };
        let Some(after) = &change.after else {
            if let Some(before) = &change.before {
                self.pods.remove(&before.uid);
                self.failures.retain(|uid, failure| *uid != before.uid || failure.is_some());
                if self.lost.contains(&before.uid) {
                    self.removed_ms = Some(now_ms);
                }
            }
            return false;
        };

        let before = change.before.as_ref().filter(|before| before.uid == after.uid);
        let is_rolling = incident.r#type == IncidentType::Rollout && incident.end_ms.is_none();
        let Some(pod) = view.pods.get(&change.key).filter(|pod| pod.identity.uid == after.uid) else { return false };

        let is_newly_deleting = after.deleting && before.is_some_and(|before| !before.deleting);
        if is_rolling && is_newly_deleting && pod.was_ready {
            let progress = Progress { next: Step::Withdrawal, since_ms: Some(now_ms), pod_index: None };
            self.pods.insert(after.uid.clone(), progress);
        }

        let is_new = before.is_none() && !self.pods.contains_key(&after.uid);
        if is_new && self.is_replacement(incident, &incident.workloads[index], pod, view) {
            let recorded_pods: usize = incident.workloads.iter().map(|workload| workload.pods.len()).sum();
            let pods = &mut incident.workloads[index].pods;
            let should_record = pods.len() < NAMED_PER_WORKLOAD && recorded_pods < NAMED_PER_INCIDENT;
            let pod_index = should_record.then_some(pods.len());
            if should_record {
                pods.push(PodPhases { name: change.key.name.clone(), ..PodPhases::default() });
            }

            let mut since_ms = incident.detected_ms;
            if incident.r#type == IncidentType::Failover && view.uses_replicated(pod) {
                since_ms = self.removed_ms.unwrap_or(now_ms);
                incident.workloads[index].add(Phase::new(Step::Fence, incident.detected_ms, since_ms));
                self.attaching.insert(after.uid.clone());
            }
            let progress = Progress { next: Step::Creation, since_ms: Some(since_ms), pod_index };
            self.pods.insert(after.uid.clone(), progress);
            self.failures.insert(after.uid.clone(), None);
        }

        // A new pod that had to wait for the lost node replaces nothing.
        let is_on_lost_node = incident.r#type == IncidentType::Failover && pod.node.as_deref() == Some(&incident.name);
        if is_on_lost_node && self.failures.contains_key(&after.uid) {
            self.pods.remove(&after.uid);
            return false;
        }

        let has_new_failure = incident.end_ms.is_none() && self.note_failure(&mut incident.workloads[index], pod);
        let Some(progress) = self.pods.get_mut(&after.uid) else { return has_new_failure };
        let workload = &mut incident.workloads[index];
        let previous_step = progress.next;

        // A node confirms a pod's lease as soon as it has mounted the volumes.
        let has_attached =
            previous_step == Step::Start && pod.lease == Lease::Armed && self.attaching.remove(&after.uid);
        if has_attached && let Some(since_ms) = progress.since_ms.replace(now_ms) {
            workload.add(Phase::new(Step::Attach, since_ms, now_ms));
        }

        for steps in [Step::Creation, Step::Scheduling, Step::Start, Step::Readiness, Step::Endpoint].windows(2) {
            if progress.next == steps[0] && steps[0] < next_step(view, pod) {
                progress.complete(workload, steps[1], now_ms);
            }
        }
        if let Some((pod_index, node)) = progress.pod_index.zip(pod.node.as_deref()) {
            node.clone_into(&mut workload.pods[pod_index].node);
        }

        progress.next != previous_step || has_attached || has_new_failure
    }

    /// Returns whether the workload's failure changed.
    fn note_failure(&mut self, workload: &mut Workload, pod: &Pod) -> bool {
        let Some(pod_failure) = self.failures.get_mut(&pod.identity.uid).filter(|_| !pod.identity.deleting) else {
            return false;
        };
        *pod_failure = failure_of(pod);

        let failure = self.failures.values().flatten().next().cloned();
        let has_changed = workload.failure != failure;
        workload.failure = failure;
        has_changed
    }

    /// Applies the endpoints of a slice, and returns whether the incident changed.
    pub fn slice_changed(&mut self, incident: &mut Incident, slice: &Slice, now_ms: i64) -> bool {
        let is_failover = incident.r#type == IncidentType::Failover;
        let end_ms = incident.end_ms;
        let Some(workload) = incident.workloads.iter_mut().find(|workload| workload.uid == self.workload) else {
            return false;
        };

        let mut has_changed = false;
        for Endpoint { target_ref: Target { uid }, conditions } in slice.endpoints.iter().flatten() {
            let Some(progress) = self.pods.get_mut(uid) else { continue };
            let step = progress.next;
            match (step, conditions.ready.unwrap_or(true)) {
                (Step::Withdrawal, false) if !is_failover || end_ms.is_none() => {}
                (Step::Endpoint, true) => {}
                (Step::Restoration, true) if end_ms.is_some() => progress.since_ms = end_ms,
                _ => continue,
            }

            has_changed = true;
            progress.complete(workload, Step::Restoration, now_ms);
            if !(is_failover && step == Step::Withdrawal) {
                self.pods.remove(uid);
            }
        }
        has_changed
    }
}

impl Progress {
    /// Records the end of the present step. Without its beginning, the step has no duration and is left out.
    fn complete(&mut self, workload: &mut Workload, next: Step, now_ms: i64) {
        if let Some(phase) = self.since_ms.map(|since_ms| Phase::new(self.next, since_ms, now_ms)) {
            workload.add(phase);
            if let Some(pod_index) = self.pod_index {
                workload.pods[pod_index].phases.push(phase);
            }
        }
        self.next = next;
        self.since_ms = Some(now_ms);
    }
}

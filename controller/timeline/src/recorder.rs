//! The recorder: opens and ends incidents as the view changes, bounds their number and batches their writes.

use crate::rollouts::Rollout;
use crate::tracker::{Slice, Tracker, workload_of};
use crate::traffic::{IncidentTraffic as _, TrafficSource};
use skiff_reconcile::Liveness;
use skiff_reconcile::deploy::cause::is_rollback;
use skiff_routes::timeline::{Incident, IncidentType, Outcome, Phase, Step, Workload};
use skiff_view::{Change, Key, View};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The workloads of a failover that are recorded.
const WORKLOADS_MAX: usize = 110;
/// More nodes that are lost within a minute are only counted, so that one partition does not evict the history.
const FAILOVERS_PER_MINUTE: usize = 20;
/// An older heartbeat is no part of the failover: the node was lost before this leader's term.
const DETECTION_MAX_MS: i64 = 60_000;
/// A new leader presumes that all nodes are live, so a return also requires a heartbeat this recent.
const RETURNED_MS: i64 = 1000;
/// Endpoints still change for this long after the end, or up to the maximum while the node's own pods are not ready.
const LINGER_MS: i64 = 10_000;
const LINGER_MAX_MS: i64 = 5 * 60_000;

/// The maximum number of stored incidents of one type.
struct Limits {
    total: usize,
    /// For one node, namespace or server.
    per_source: usize,
}

/// Each type has its own limits, so types never evict each other.
fn limits(kind: IncidentType) -> Limits {
    match kind {
        IncidentType::Failover => Limits { total: 100, per_source: 20 },
        IncidentType::Rollout => Limits { total: 200, per_source: 50 },
        IncidentType::Leader | IncidentType::Unknown => Limits { total: 50, per_source: 50 },
    }
}

/// The delay of a write, which combines the changes in that time. Those between two ticks are always combined.
fn write_delay_ms(kind: IncidentType) -> i64 {
    if kind == IncidentType::Rollout { 1000 } else { 0 }
}

/// The cluster as the leader sees it at one moment.
pub struct Observation<'a> {
    pub now_ms: i64,
    pub view: &'a View,
    pub liveness: &'a Liveness,
    /// The time since a node's last heartbeat.
    pub silence_ms: &'a dyn Fn(&str) -> Option<i64>,
}

/// An election as the server that won it saw it.
#[derive(Clone, Debug, Default)]
pub struct Election {
    pub term: u64,
    pub former_leader: Option<String>,
    /// The former leader's last message.
    pub heartbeat_ms: Option<i64>,
    /// Since when this server knew of no leader.
    pub vacant_ms: i64,
    pub elected_ms: i64,
}

/// An incident to store under its ID, or `None` to delete it.
pub type Write = (String, Option<Incident>);

#[derive(Default)]
pub struct Recorder {
    incidents: BTreeMap<String, Incident>,
    /// The incidents that may still change, with the end of the rates that they have.
    open: BTreeMap<String, i64>,
    /// By namespace.
    trackers: HashMap<String, Vec<Tracker>>,
    /// The generation and template hash of each workload, by UID.
    templates: HashMap<String, (Option<i64>, u64)>,
    /// The nodes whose loss was recorded or counted.
    lost: BTreeSet<String>,
    /// When each changed incident is due to be written.
    due: BTreeMap<String, i64>,
    resumed_ms: i64,
    sequence: u64,
}

impl Recorder {
    /// Continues the stored history.
    pub fn new(stored: impl IntoIterator<Item = Incident>, observation: &Observation<'_>) -> Recorder {
        let incidents: BTreeMap<_, _> = stored.into_iter().map(|incident| (incident.id.clone(), incident)).collect();

        let is_open =
            |incident: &&Incident| incident.end_ms.is_none_or(|end_ms| observation.now_ms - end_ms <= LINGER_MS);
        let open = incidents
            .values()
            .filter(is_open)
            .map(|incident| (incident.id.clone(), incident.stored_traffic_end_ms()))
            .collect();

        let template =
            |rollout: Rollout<'_>| (rollout.uid().to_owned(), (rollout.metadata.generation, rollout.template_hash()));
        let templates = Rollout::all(observation.view).map(template).collect();

        let mut recorder = Recorder { incidents, open, templates, ..Recorder::default() };
        recorder.resync(observation);
        recorder
    }

    /// Continues from the present state after changes that were not observed.
    pub fn resync(&mut self, observation: &Observation<'_>) {
        self.trackers.clear();
        self.templates.retain(|uid, _| observation.view.identity(uid).is_some());
        self.resumed_ms = observation.now_ms;

        for id in self.open.keys().cloned().collect::<Vec<_>>() {
            let Some(incident) = self.incidents.get_mut(&id) else { continue };
            for workload in incident.workloads.iter().filter(|_| incident.end_ms.is_none()) {
                let tracker = Tracker::resume(incident, workload, observation.view);
                self.trackers.entry(workload.namespace.clone()).or_default().push(tracker);
            }

            let is_rollout = incident.r#type == IncidentType::Rollout;
            let is_deleted = is_rollout
                && incident.workloads.iter().all(|workload| observation.view.identity(&workload.uid).is_none());
            if incident.end_ms.is_none() && (is_rollout || incident.awaits_traffic(observation.now_ms)) {
                incident.interrupted = true;
                self.touch(&id, observation.now_ms);
            }
            if is_deleted {
                self.end(&id, Outcome::Deleted, observation.now_ms);
            }
        }

        for rollout in Rollout::all(observation.view) {
            self.workload_changed(&rollout, observation.now_ms);
        }
        for node in observation.liveness.0.keys() {
            self.node_changed(node, observation);
        }
    }

    /// Records that `name` became the leader and now runs the controllers.
    pub fn elected(&mut self, name: &str, election: Election, now_ms: i64) {
        let Election { term, former_leader, heartbeat_ms, vacant_ms, elected_ms } = election;
        let detection = heartbeat_ms.map(|heartbeat_ms| Phase::new(Step::Detection, heartbeat_ms, vacant_ms));
        let later_phases =
            [Phase::new(Step::Election, vacant_ms, elected_ms), Phase::new(Step::Takeover, elected_ms, now_ms)];

        let incident = Incident {
            r#type: IncidentType::Leader,
            kind: "Server".into(),
            name: name.into(),
            detected_ms: vacant_ms,
            end_ms: Some(now_ms),
            outcome: Some(Outcome::Complete),
            former_leader,
            term: Some(term),
            phases: detection.into_iter().chain(later_phases).collect(),
            ..Incident::default()
        };

        self.begin(incident, now_ms);
    }

    /// Applies one change. The view may be newer than the change.
    pub fn observe(&mut self, change: &Change, observation: &Observation<'_>) {
        match (change.resource.group.as_str(), change.resource.plural.as_str()) {
            ("", "pods") => self.pod_changed(change, observation),
            ("discovery.k8s.io", "endpointslices") => self.slice_changed(&change.key, observation),
            ("", "nodes") => self.node_changed(&change.key.name, observation),
            ("", "namespaces") if change.gone => self.forget_namespace(&change.key.name, observation.now_ms),
            ("apps", plural) => {
                if let Some(uid) = change.before.as_ref().map(|before| &before.uid).filter(|_| change.gone)
                    && self.templates.remove(uid).is_some()
                    && let Some(id) = self.rollout_of(&change.key.namespace, uid)
                {
                    self.end(&id, Outcome::Deleted, observation.now_ms);
                }
                if let Some(rollout) = Rollout::find(observation.view, plural, &change.key) {
                    self.workload_changed(&rollout, observation.now_ms);
                }
            }
            _ => {}
        }
    }

    /// Whether [`Recorder::tick`] has any work, now or later.
    pub fn is_active(&self) -> bool {
        !self.open.is_empty() || !self.due.is_empty()
    }

    /// Does the work that depends on time, and returns the writes that are due.
    pub fn tick(&mut self, observation: &Observation<'_>, traffic: &TrafficSource<'_>) -> Vec<Write> {
        for (id, covered_ms) in self.open.clone() {
            let Some(incident) = self.incidents.get_mut(&id) else { continue };
            let end_ms = incident.end_ms;
            let traffic_end_ms = incident.traffic_end_ms();
            let node = (incident.r#type == IncidentType::Failover && end_ms.is_none()).then(|| incident.name.clone());

            let has_counts = !incident.awaits_traffic(observation.now_ms);
            if has_counts && covered_ms != traffic_end_ms {
                let before = incident.traffic.clone();
                incident.update_traffic(traffic, observation.now_ms);
                if incident.traffic != before {
                    self.touch(&id, observation.now_ms);
                }
                self.open.insert(id.clone(), traffic_end_ms);
            }
            if let Some(node) = &node {
                self.node_changed(node, observation);
            }

            let is_awaited = || {
                self.trackers.values().flatten().any(|tracker| tracker.incident == id && tracker.awaits_restoration())
            };
            let since_end_ms = end_ms.map_or(0, |end_ms| observation.now_ms - end_ms);
            let should_close =
                since_end_ms > LINGER_MAX_MS || (since_end_ms > LINGER_MS && has_counts && !is_awaited());
            if should_close {
                self.close(&id);
            }
        }

        let due = self.due.extract_if(.., |_, due_ms| *due_ms <= observation.now_ms);
        due.map(|(id, _)| (id.clone(), self.incidents.get(&id).cloned())).collect()
    }

    fn touch(&mut self, id: &str, now_ms: i64) {
        if !self.due.contains_key(id) {
            let delay_ms = self.incidents.get(id).map_or(0, |incident| write_delay_ms(incident.r#type));
            self.due.insert(id.to_owned(), now_ms + delay_ms);
        }
    }

    /// Adds an incident, evicts the oldest one beyond the limits, and returns the new ID.
    fn begin(&mut self, mut incident: Incident, now_ms: i64) -> String {
        self.sequence += 1;
        incident.id = format!("{now_ms:013}-{}", self.sequence);
        incident.start_ms = incident.phases.first().map_or(incident.detected_ms, |phase| phase.from_ms);

        let limits = limits(incident.r#type);
        let same_type: Vec<_> = self.incidents.values().filter(|other| other.r#type == incident.r#type).collect();
        let is_same_source = |other: &&&Incident| {
            other.namespace == incident.namespace && (!other.namespace.is_empty() || other.name == incident.name)
        };
        let same_source: Vec<_> = same_type.iter().filter(is_same_source).collect();
        let oldest = if same_source.len() >= limits.per_source {
            Some(*same_source[0])
        } else {
            (same_type.len() >= limits.total).then(|| same_type[0])
        };
        if let Some(oldest) = oldest.map(|oldest| oldest.id.clone()) {
            self.remove(&oldest, now_ms);
        }

        let id = incident.id.clone();
        self.open.insert(id.clone(), 0);
        self.incidents.insert(id.clone(), incident);
        self.touch(&id, now_ms);
        id
    }

    fn end(&mut self, id: &str, outcome: Outcome, now_ms: i64) {
        let Some(incident) = self.incidents.get_mut(id).filter(|incident| incident.end_ms.is_none()) else { return };
        incident.end_ms = Some(now_ms);
        incident.outcome = Some(outcome);
        // The node may have returned while there was no leader.
        incident.interrupted |= now_ms - self.resumed_ms < RETURNED_MS && incident.detected_ms < self.resumed_ms;
        self.touch(id, now_ms);
    }

    /// Stops following an incident.
    fn close(&mut self, id: &str) {
        self.open.remove(id);
        self.untrack(id);
    }

    fn untrack(&mut self, id: &str) {
        self.trackers.retain(|_, trackers| {
            trackers.retain(|tracker| tracker.incident != id);
            !trackers.is_empty()
        });
    }

    fn remove(&mut self, id: &str, now_ms: i64) {
        self.close(id);
        self.touch(id, now_ms);
        self.incidents.remove(id);
    }

    /// A later namespace of the same name may belong to other users.
    fn forget_namespace(&mut self, namespace: &str, now_ms: i64) {
        self.trackers.remove(namespace);
        let is_in_namespace = |workload: &Workload| workload.namespace == namespace;
        let affected = self.incidents.values().filter(|incident| incident.workloads.iter().any(is_in_namespace));
        for id in affected.map(|incident| incident.id.clone()).collect::<Vec<_>>() {
            match self.incidents.get_mut(&id).filter(|incident| incident.r#type == IncidentType::Failover) {
                Some(failover) => failover.workloads.retain(|workload| !is_in_namespace(workload)),
                None => self.remove(&id, now_ms),
            }
            self.touch(&id, now_ms);
        }
    }

    fn pod_changed(&mut self, change: &Change, observation: &Observation<'_>) {
        let Some(trackers) = self.trackers.get_mut(&change.key.namespace) else { return };
        let Some(pod) = change.after.as_ref().or(change.before.as_ref()) else { return };
        let (.., workload) = workload_of(observation.view, pod);

        let mut changed = Vec::new();
        for tracker in trackers.iter_mut().filter(|tracker| tracker.workload == workload) {
            let Some(incident) = self.incidents.get_mut(&tracker.incident) else { continue };
            if tracker.pod_changed(incident, change, observation.view, observation.now_ms) {
                changed.push(tracker.incident.clone());
            }
        }

        for id in &changed {
            self.touch(id, observation.now_ms);
        }
    }

    fn slice_changed(&mut self, key: &Key, observation: &Observation<'_>) {
        let mut slice = None;
        let mut changed = Vec::new();

        for tracker in
            self.trackers.get_mut(&key.namespace).into_iter().flatten().filter(|tracker| tracker.awaits_endpoints())
        {
            let decode = || skiff_json::from_slice::<Slice>(&observation.view.endpoint_slices.get(key)?.json()).ok();
            let Some(slice) = slice.get_or_insert_with(decode) else { return };
            let Some(incident) = self.incidents.get_mut(&tracker.incident) else { continue };
            if tracker.slice_changed(incident, slice, observation.now_ms) {
                changed.push(tracker.incident.clone());
            }
        }

        for id in &changed {
            self.touch(id, observation.now_ms);
        }
    }

    /// The workload's rollout in progress.
    fn rollout_of(&self, namespace: &str, uid: &str) -> Option<String> {
        let trackers = self.trackers.get(namespace)?.iter().filter(|tracker| tracker.workload == uid);
        let mut incidents = trackers.filter_map(|tracker| self.incidents.get(&tracker.incident));
        incidents
            .find(|incident| incident.r#type == IncidentType::Rollout && incident.end_ms.is_none())
            .map(|incident| incident.id.clone())
    }

    fn workload_changed(&mut self, rollout: &Rollout<'_>, now_ms: i64) {
        let uid = rollout.uid();
        let generation = rollout.metadata.generation;
        let namespace = rollout.metadata.namespace.as_deref().unwrap_or_default();
        let previous = self.templates.get(uid).copied();

        if previous.is_none_or(|(old_generation, _)| old_generation != generation) {
            let cause = self.templates.get(uid).and_then(|(old_generation, _)| rollout.cause_since((*old_generation)?));
            let hash = rollout.template_hash();
            self.templates.insert(uid.to_owned(), (generation, hash));
            if previous.is_none_or(|(_, old_hash)| old_hash != hash) {
                if let Some(id) = self.rollout_of(namespace, uid) {
                    if cause.as_deref().is_some_and(is_rollback) {
                        let workloads =
                            self.incidents.get_mut(&id).into_iter().flat_map(|incident| &mut incident.workloads);
                        for workload in workloads {
                            workload.failure.get_or_insert_with(|| "it was rolled back".into());
                        }
                    }
                    self.end(&id, Outcome::Superseded, now_ms);
                }
                self.begin_rollout(rollout, namespace, cause, now_ms);
            }
        }

        let Some(id) = self.rollout_of(namespace, uid) else { return };
        let workloads = self.incidents.get_mut(&id).into_iter().flat_map(|incident| &mut incident.workloads);
        for workload in workloads {
            workload.replicas = rollout.replicas;
            workload.failure.take_if(|_| rollout.is_complete);
        }
        if rollout.is_complete {
            self.end(&id, Outcome::Complete, now_ms);
        }
    }

    fn begin_rollout(&mut self, rollout: &Rollout<'_>, namespace: &str, cause: Option<String>, now_ms: i64) {
        let uid = rollout.uid();
        let incidents = &self.incidents;
        // The pods from now on are not those of an earlier rollout.
        let is_rollout =
            |id: &String| incidents.get(id).is_some_and(|incident| incident.r#type == IncidentType::Rollout);
        if let Some(trackers) = self.trackers.get_mut(namespace) {
            trackers.retain(|tracker| tracker.workload != uid || !is_rollout(&tracker.incident));
        }
        if !rollout.is_rolling {
            return;
        }

        let kind = rollout.kind.to_owned();
        let name = rollout.metadata.name.clone().unwrap_or_default();
        let namespace = namespace.to_owned();
        let workload = Workload {
            uid: uid.to_owned(),
            kind: kind.clone(),
            namespace: namespace.clone(),
            name: name.clone(),
            ..Workload::default()
        };
        let incident = Incident {
            r#type: IncidentType::Rollout,
            kind,
            namespace: namespace.clone(),
            name,
            detected_ms: now_ms,
            cause,
            workloads: vec![workload],
            ..Incident::default()
        };

        let id = self.begin(incident, now_ms);
        self.trackers.entry(namespace).or_default().push(Tracker::new(&id, uid));
    }

    /// The node's failovers that may still change.
    fn failovers_of<'r>(&'r self, node: &'r str) -> impl Iterator<Item = &'r Incident> {
        let open = self.open.keys().filter_map(|id| self.incidents.get(id));
        open.filter(move |incident| incident.r#type == IncidentType::Failover && incident.name == node)
    }

    fn node_changed(&mut self, node: &str, observation: &Observation<'_>) {
        let open_failover =
            self.failovers_of(node).find(|incident| incident.end_ms.is_none()).map(|incident| incident.id.clone());

        let outcome = if observation.view.nodes.get(&Key::new("", node)).is_none() {
            Outcome::Deleted
        } else if observation.is_failing_over(node) {
            let is_newly_lost = self.lost.insert(node.to_owned());
            if is_newly_lost && open_failover.is_none() {
                self.begin_failover(node, observation);
            }
            return;
        } else if (observation.silence_ms)(node).is_some_and(|silence_ms| silence_ms < RETURNED_MS) {
            Outcome::Returned
        } else {
            return;
        };

        self.lost.remove(node);
        if let Some(id) = &open_failover {
            self.end(id, outcome, observation.now_ms);
        }
    }

    fn begin_failover(&mut self, node: &str, observation: &Observation<'_>) {
        let now_ms = observation.now_ms;
        let earlier_ids: Vec<_> = self.failovers_of(node).map(|incident| incident.id.clone()).collect();
        for id in &earlier_ids {
            self.untrack(id);
        }

        let is_recent = |incident: &&mut Incident| {
            incident.r#type == IncidentType::Failover && now_ms - incident.detected_ms < 60_000
        };
        if let Some(last) = self.incidents.values_mut().filter(is_recent).nth(FAILOVERS_PER_MINUTE - 1) {
            last.other_nodes += 1;
            let id = last.id.clone();
            return self.touch(&id, now_ms);
        }

        let silence_ms = (observation.silence_ms)(node).filter(|silence_ms| *silence_ms <= DETECTION_MAX_MS);
        let phases = silence_ms.map(|ms| Phase::new(Step::Detection, now_ms - ms, now_ms)).into_iter().collect();
        let incident =
            Incident { kind: "Node".into(), name: node.into(), detected_ms: now_ms, phases, ..Incident::default() };
        let id = self.begin(incident, now_ms);

        let mut affected: Vec<(Workload, Tracker)> = Vec::new();
        for (key, pod) in observation.view.pods_on(node).filter(|(_, pod)| !pod.is_finished() && !pod.is_deleting()) {
            let (kind, name, uid) = workload_of(observation.view, &pod.identity);
            if affected.len() < WORKLOADS_MAX && affected.iter().all(|(workload, _)| workload.uid != uid) {
                let kind = kind.into();
                let namespace = key.namespace.clone();
                let name = name.into();
                let workload = Workload { uid: uid.into(), kind, namespace, name, ..Workload::default() };
                affected.push((workload, Tracker::new(&id, uid)));
            }
            if let Some((workload, tracker)) = affected.iter_mut().find(|(workload, _)| workload.uid == uid) {
                workload.replicas += 1;
                tracker.add_lost(pod, Step::Withdrawal, Some(now_ms));
            }
        }

        for (workload, tracker) in affected {
            self.trackers.entry(workload.namespace.clone()).or_default().push(tracker);
            self.incidents.entry(id.clone()).and_modify(|incident| incident.workloads.push(workload));
        }
    }
}

impl Observation<'_> {
    /// Whether the node is lost, or its fenced pods move because it has been disconnected for longer than their lease.
    fn is_failing_over(&self, node: &str) -> bool {
        let has_fenced_pods = || self.view.pods_on(node).any(|(_, pod)| pod.lease == skiff_view::Lease::Armed);
        self.liveness.lost_since(node).is_some() || (self.liveness.has_lapsed(node) && has_fenced_pods())
    }
}

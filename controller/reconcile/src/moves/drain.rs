//! The next step of a node's drain, for `skiff drain` and the leader's reboots.
//!
//! The caller cordons the node and sends evictions. The Eviction API starts the spares, and rejects an eviction until
//! the pod may stop.

use super::departure::{Departure, Workload, departure, departure_for_reboot, share_a_claim, tolerates_cordon};
use super::request;
use crate::failover::Wait;
use crate::pods;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use skiff_types::pod_moves::{Move, Stage};
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A replacement can be missing or unschedulable while its original terminates, and for this long afterwards.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(5);
/// How long the replacement of a pod without a spare may take to become ready.
const START_MAX: SignedDuration = SignedDuration::from_mins(9);
/// How many replacements of one controller may come back to the node before the drain gives up.
const RETURNS_MAX: usize = 2;

/// What becomes of a pod that would not run on another node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Immovable {
    Evict,
    Stay,
}

/// The drain of one node. It remembers the workloads that had a ready pod there, to wait for their replacements.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    node: String,
    immovable: Immovable,
    /// By the controller's UID.
    affected: BTreeMap<String, Affected>,
    /// The UIDs of the pods that tolerate the cordon and were seen on the node, by their controller's UID.
    tolerant: BTreeMap<String, BTreeSet<String>>,
    /// When a pod was last evicted or terminating, in milliseconds since the epoch.
    busy_ms: i64,
}

/// A workload as it was before the drain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Affected {
    kind: String,
    /// The name of one of its pods on the node.
    pod: String,
    serving: usize,
    /// The UIDs of its pods that were not ready, which are no replacements.
    unready: BTreeSet<String>,
    is_one_at_a_time: bool,
    /// Why its pod runs on no other node.
    immovable: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    pub pod: Key,
    pub reason: String,
}

impl std::fmt::Display for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the pod {} {}", self.pod, self.reason)
    }
}

fn note(pod: &Pod, reason: impl Into<String>) -> Note {
    Note { pod: Key::clone(&pod.identity.key), reason: reason.into() }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DrainStep {
    /// The pods to evict now. The response 429 is normal.
    pub evict: Vec<Arc<Pod>>,
    pub waiting: Vec<Note>,
    /// What needs a person.
    pub blocked: Vec<Note>,
    /// The pods that [`Immovable::Stay`] leaves on the node.
    pub staying: Vec<Note>,
    /// The evicted pods whose replacements have nowhere to run.
    pub unplaced: Vec<Note>,
}

impl DrainStep {
    pub fn is_done(&self) -> bool {
        self.evict.is_empty() && self.waiting.is_empty() && self.blocked.is_empty()
    }
}

enum Shortfall {
    Waiting(Note),
    Blocked(Note),
    Unplaced(Note),
}

impl Drain {
    pub fn new(node: &str, immovable: Immovable) -> Drain {
        Drain { node: node.into(), immovable, affected: BTreeMap::new(), tolerant: BTreeMap::new(), busy_ms: 0 }
    }

    /// Call it after the cordon, and then at least once a second until the result [is done](DrainStep::is_done).
    pub fn step(&mut self, view: &View, now: Timestamp) -> DrainStep {
        let mut step = DrainStep::default();
        let mut pods: Vec<_> = view.pods_on(&self.node).map(|(_, pod)| pod.clone()).collect();
        pods.retain(|pod| !pod.is_finished());
        pods.sort_by(|a, b| a.identity.key.cmp(&b.identity.key));

        let mut queue = Vec::new();
        let mut is_turn_taken = false;
        for pod in &pods {
            let departure = match self.immovable {
                Immovable::Evict => departure(view, pod),
                Immovable::Stay => departure_for_reboot(view, pod),
            };
            match &departure {
                Departure::WithNode => {}
                _ if pod.is_deleting() => {
                    self.busy_ms = now.as_millisecond();
                    is_turn_taken |= self.affected_by(pod).is_some_and(|affected| affected.is_one_at_a_time);
                    step.waiting.push(note(pod, "is terminating"));
                }
                Departure::Stays(wait) if self.immovable == Immovable::Stay => {
                    step.staying.push(note(pod, format!("stays: {}", wait.cause())));
                }
                Departure::Stays(Wait::Stays) => {
                    step.blocked.push(note(pod, "would return, because its template has a nodeName; remove that"));
                }
                _ if self.keeps_returning(view, pod) => {
                    step.blocked
                        .push(note(pod, "keeps returning, because it tolerates the cordon; remove that toleration"));
                }
                _ => {
                    self.remember(view, pod, &departure);
                    match departure {
                        Departure::Restart if pod.is_ready() && self.affected_by(pod).is_some() => queue.push(pod),
                        _ => leave(view, pod, &mut step),
                    }
                }
            }
        }

        let is_settled = now.as_millisecond().abs_diff(self.busy_ms) >= SETTLE_TIME.as_millis() as u64;
        let mut is_queue_blocked = false;
        for (uid, affected) in &self.affected {
            match affected.shortfall(view, uid, now, is_settled) {
                Some(Shortfall::Waiting(note)) => {
                    is_turn_taken |= affected.is_one_at_a_time;
                    step.waiting.push(note);
                }
                Some(Shortfall::Blocked(note)) => {
                    is_queue_blocked |= affected.is_one_at_a_time;
                    step.blocked.push(note);
                }
                Some(Shortfall::Unplaced(note)) => step.unplaced.push(note),
                None => {}
            }
        }

        let next = queue.first().filter(|_| !is_turn_taken && !is_queue_blocked);
        for pod in &queue {
            // Its volume cannot follow a pod that has left, as long as this one uses it.
            let holds_volume = || self.holds_volume(view, pod);
            if next.is_some_and(|next| Arc::ptr_eq(next, pod) || share_a_claim(next, pod)) || holds_volume() {
                leave(view, pod, &mut step);
            } else if !is_queue_blocked {
                step.waiting.push(note(pod, "must not run twice, and waits for its turn"));
            }
        }

        if !step.evict.is_empty() {
            self.busy_ms = now.as_millisecond();
        }
        step
    }

    /// Counts the pod, and returns whether its controller has had more pods here than it runs at once.
    fn keeps_returning(&mut self, view: &View, pod: &Pod) -> bool {
        let Some(owner) = pod.identity.controller().filter(|_| tolerates_cordon(pod)) else { return false };
        let seen = self.tolerant.entry(owner.uid.clone()).or_default();
        seen.insert(pod.identity.uid.clone());

        let active = view.pods_of(&owner.uid).filter(|(_, pod)| pods::is_active(pod)).count();
        seen.len() > Workload::of(view, pod).map_or(active, |workload| workload.replicas.max(active)) + RETURNS_MAX
    }

    fn holds_volume(&self, view: &View, pod: &Pod) -> bool {
        pod.claims.iter().any(|claim| {
            let key = Key::new(&pod.identity.key.namespace, &**claim);
            let modes =
                view.persistent_volume_claims.get(&key).and_then(|claim| claim.spec.as_ref()?.access_modes.as_ref());
            let has_left = |other: &Pod| other.is_deleting() || other.node.as_deref() != Some(&self.node);
            modes.is_some_and(|modes| modes == &["ReadWriteOnce"])
                && view.pods_with_claim(&key).any(|(_, other)| !other.is_finished() && has_left(other))
        })
    }

    fn affected_by(&self, pod: &Pod) -> Option<&Affected> {
        self.affected.get(&pod.identity.controller()?.uid)
    }

    fn remember(&mut self, view: &View, pod: &Pod, departure: &Departure) {
        let Some(owner) = pod.identity.controller().filter(|owner| !self.affected.contains_key(&owner.uid)) else {
            return;
        };
        if !is_serving(pod) || Workload::of(view, pod).is_none() {
            return;
        }

        let unready = view.pods_of(&owner.uid).filter(|(_, pod)| !pod.is_ready() && pod.spare_for.is_none());
        let affected = Affected {
            kind: owner.kind.to_string(),
            pod: pod.identity.key.name.clone(),
            serving: serving_count(view, &owner.uid),
            unready: unready.map(|(_, pod)| pod.identity.uid.clone()).collect(),
            is_one_at_a_time: *departure == Departure::Restart,
            immovable: if let Departure::Stays(wait) = departure { Some(wait.cause()) } else { None },
        };
        self.affected.insert(owner.uid.clone(), affected);
    }
}

/// Evicts a pod, or reports what its move waits for.
fn leave(view: &View, pod: &Arc<Pod>, step: &mut DrainStep) {
    match request::current(view, pod).filter(|_| is_serving(pod)) {
        // The Eviction API would give up here, and stop the one pod that works.
        Some(Move { stage: Stage::Failing, message, .. }) => {
            step.blocked.push(note(pod, format!("keeps running, because {message}")));
        }
        Some(Move { stage, message, .. }) if stage.is_pending() && *stage != Stage::Requested => {
            step.waiting.push(note(pod, format!("is moving: {message}")));
        }
        _ => step.evict.push(pod.clone()),
    }
}

fn is_serving(pod: &Pod) -> bool {
    pods::is_active(pod) && pod.is_ready() && !pod.is_suspected
}

fn serving_count(view: &View, owner: &str) -> usize {
    let serving = view.pods_of(owner).filter(|(_, pod)| is_serving(pod));
    serving.map(|(_, pod)| pod.replica_id()).collect::<BTreeSet<_>>().len()
}

impl Affected {
    /// `None` if as many replicas serve as before the drain, or as the workload now needs.
    fn shortfall(&self, view: &View, uid: &str, now: Timestamp, is_settled: bool) -> Option<Shortfall> {
        let key = &view.identity(uid).filter(|owner| !owner.deleting)?.key;
        if serving_count(view, uid) >= self.serving.min(Workload::at(view, &self.kind, key)?.replicas) {
            return None;
        }

        let original = |reason: String| Note { pod: Key::new(&key.namespace, &self.pod), reason };
        if let Some(cause) = &self.immovable {
            return Some(Shortfall::Unplaced(original(format!("has no replacement that runs: {cause}"))));
        }

        let is_new = |pod: &Pod| pods::is_active(pod) && !pod.is_ready() && !self.unready.contains(&pod.identity.uid);
        let replacements = view.pods_of(uid).map(|(_, pod)| pod).filter(|pod| is_new(pod));
        let Some(replacement) = replacements.min_by_key(|pod| pod.is_unschedulable) else {
            let note = original(format!("has no replacement yet; see the events of the {} {}", self.kind, key.name));
            return Some(if is_settled { Shortfall::Unplaced(note) } else { Shortfall::Waiting(note) });
        };

        Some(match (request::why_unschedulable(replacement), request::failure(replacement, now, START_MAX)) {
            (Some(why), _) if is_settled => Shortfall::Unplaced(note(replacement, format!("finds no node: {why}"))),
            (None, Some(failure)) => Shortfall::Blocked(note(replacement, failure)),
            _ => Shortfall::Waiting(note(replacement, "is starting")),
        })
    }
}

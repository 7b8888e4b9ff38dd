//! Whether a workload serves again as it did before its pod moved.

use crate::step::Note;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use skiff_reconcile::moves::{Workload, files, request};
use skiff_reconcile::serving::{self, Ports};
use skiff_view::{Key, Pod, View};
use std::collections::BTreeSet;

/// How long the replacement of a pod without a spare may take until it serves.
const START_MAX: SignedDuration = SignedDuration::from_mins(9);

/// A workload as it was before the move.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Before {
    /// The UID and kind of its controller.
    owner: String,
    kind: String,
    /// The name of the pod that moves, and the ports on which it listens.
    pod: String,
    ports: Ports,
    serving: usize,
    /// The UIDs of its pods that did not serve, which are no replacements.
    idle: BTreeSet<String>,
    /// Why its pod runs on no other node.
    pub immovable: Option<String>,
}

pub(crate) enum Shortfall {
    Waiting(Note),
    Blocked(Note),
    Down(Note),
}

impl Before {
    /// `None` for a pod whose controller keeps no fixed number of pods running.
    pub fn of(view: &View, pod: &Pod) -> Option<Before> {
        let owner = pod.identity.controller()?;
        Workload::of(view, pod)?;

        let ports = serving::ports(view, pod);
        let siblings = view.pods_of(&owner.uid).map(|(_, pod)| pod);
        let idle = siblings.filter(|pod| !serving::serves_on(view, pod, &ports) && pod.spare_for.is_none());

        Some(Before {
            owner: owner.uid.clone(),
            kind: owner.kind.to_string(),
            pod: pod.identity.key.name.clone(),
            serving: serving_count(view, &owner.uid, &ports),
            idle: idle.map(|pod| pod.identity.uid.clone()).collect(),
            ports,
            immovable: None,
        })
    }

    /// `None` if as many replicas serve as before, or as the workload now needs. Until `is_settled`, a replacement may
    /// still be missing or unschedulable because of its original.
    pub fn shortfall(&self, view: &View, now: Timestamp, is_settled: bool) -> Option<Shortfall> {
        let serving = serving_count(view, &self.owner, &self.ports);
        let key = &view.identity(&self.owner).filter(|owner| !owner.deleting)?.key;
        if serving >= self.serving || serving >= Workload::at(view, &self.kind, key)?.replicas {
            return None;
        }

        let original = Key::new(&key.namespace, &self.pod);
        if let Some(cause) = &self.immovable {
            let reason = format!("has no replacement that runs: {cause}");
            return Some(Shortfall::Down(Note { pod: original, reason }));
        }

        let replacements = view.pods_of(&self.owner).map(|(_, pod)| pod).filter(|pod| {
            let is_new = !pod.is_deleting() && !pod.is_finished() && !self.idle.contains(&pod.identity.uid);
            is_new && !serving::serves_on(view, pod, &self.ports)
        });
        let Some(replacement) = replacements.min_by_key(|pod| pod.is_unschedulable) else {
            let reason = format!("has no replacement yet; see the events of the {} {}", self.kind, key.name);
            let note = Note { pod: original, reason };
            return Some(if is_settled { Shortfall::Down(note) } else { Shortfall::Waiting(note) });
        };

        let failure = request::failure(replacement, now, START_MAX).or_else(|| files::failure(view, replacement));
        Some(match (request::why_unschedulable(replacement), failure) {
            (Some(why), _) if is_settled => Shortfall::Down(Note::new(replacement, format!("finds no node: {why}"))),
            (None, Some(failure)) => Shortfall::Blocked(Note::new(replacement, failure)),
            _ => Shortfall::Waiting(Note::new(replacement, "is starting")),
        })
    }
}

fn serving_count(view: &View, owner: &str, ports: &Ports) -> usize {
    let serving = view.pods_of(owner).filter(|(_, pod)| serving::serves_on(view, pod, ports));
    serving.map(|(_, pod)| pod.replica_id()).collect::<BTreeSet<_>>().len()
}

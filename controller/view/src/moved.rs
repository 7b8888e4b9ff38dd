//! The fenced pods that were moved off a lost node and have no replacement yet.
//!
//! A controller creates the replacement after the original's object is gone, and needs the images that it ran. Every
//! server's view has them, so they survive a change of the leader, and a failover waits for no additional write.

use crate::pod::{Lease, Pod};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// The reason of the `DisruptionTarget` condition that precedes the deletion.
const MOVE_REASON: &str = "DeletionByTaintManager";
/// A pod that is created later than this is no replacement.
const REPLACED_WITHIN: SignedDuration = SignedDuration::from_hours(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct MovedPods(Arc<Vec<Arc<Pod>>>);

fn moved_at(pod: &Pod) -> Option<Timestamp> {
    pod.disrupted.as_ref().filter(|condition| condition.reason.as_deref() == Some(MOVE_REASON))?.since
}

fn is_recent(pod: &Pod, now: Timestamp) -> bool {
    moved_at(pod).is_some_and(|at| now.duration_since(at) < REPLACED_WITHIN)
}

impl MovedPods {
    /// Follows the creation or update of a pod.
    pub fn observe(&mut self, pod: &Arc<Pod>) {
        let is_obsolete = |moved: &Arc<Pod>| {
            pod.replaces.as_deref() == Some(&*moved.identity.uid)
                || (pod.identity.uid == moved.identity.uid && !pod.is_deleting())
        };
        if self.0.iter().any(is_obsolete) {
            Arc::make_mut(&mut self.0).retain(|moved| !is_obsolete(moved));
        }

        if let Some(now) = moved_at(pod).filter(|_| pod.lease != Lease::None && !pod.is_deleting()) {
            let pods = Arc::make_mut(&mut self.0);
            pods.retain(|moved| is_recent(moved, now));
            pods.push(pod.clone());
        }
    }

    /// Those of the controller with this UID.
    pub fn of<'a>(&'a self, controller: &'a str, now: Timestamp) -> impl Iterator<Item = &'a Arc<Pod>> {
        let is_controlled = move |pod: &Pod| pod.identity.controller().is_some_and(|owner| owner.uid == controller);
        self.0.iter().filter(move |pod| is_controlled(pod) && is_recent(pod, now))
    }
}

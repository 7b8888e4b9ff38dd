//! The node's leave to run pods that must never run twice, and how such a pod's helper hears of it. See `skiff_api::fencing`.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use skiff_api::bug;
use skiff_api::fencing::{self, has_one_writer, only_node};
use skiff_runtime::{Pod as RuntimePod, boottime_ms};
use tokio::sync::watch;

use crate::desired::Desired;
use crate::storage::volumes::claim;

/// A pod's helper is told of a renewal when it gives so much more time than the last: each costs both of them a little.
const WORTH_MS: u64 = 1000;
const RETRY: Duration = Duration::from_millis(100);

/// Until when the node may run them, and from what knowledge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lease {
    /// Milliseconds since boot.
    pub until_ms: u64,
    /// It holds for who knows everything up to this revision: what was moved away before.
    pub revision: u64,
}

impl Lease {
    /// Takes a renewal in. What must be known grows only when there was a gap: nothing is moved away from a node whose lease lasts.
    pub fn renew(&mut self, until_ms: u64, revision: u64, now_ms: u64) {
        if self.until_ms <= now_ms {
            self.revision = revision;
        }
        self.until_ms = self.until_ms.max(until_ms);
    }

    /// Whether it is good at `now_ms` for a node that knows everything up to `revision`.
    pub fn holds(self, revision: u64, now_ms: u64) -> bool {
        self.until_ms > now_ms && (revision >= self.revision || bug!("leave_without_knowing"))
    }
}

/// Whether a pod runs by the node's leave only: it must never run twice, and it could. One with a volume that nobody else has starts nowhere else.
pub fn is_needed(pod: &Pod, level: &Desired) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let has_a_name = owners.any(|owner| owner.controller == Some(true) && fencing::runs_once(&owner.kind));
    let claims = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|one| claim(pod, one));
    let volumes: Vec<_> = claims.filter_map(|(claim, _)| level.volumes.get(&claim)).collect();
    (has_a_name || volumes.iter().any(|volume| has_one_writer(volume)))
        && !volumes.iter().any(|volume| only_node(volume).is_some())
}

/// What a pod waits by that must never run twice.
#[derive(Clone)]
pub struct Leave {
    pub lease: watch::Receiver<Lease>,
    /// What the node knows.
    pub level: watch::Receiver<Arc<Desired>>,
}

impl Leave {
    /// Waits until the node has leave and knows enough to use it, and gives it to the pod's helper. Until when it is, milliseconds since boot.
    ///
    /// # Errors
    /// The pod's lease has passed already, or its helper is gone.
    pub async fn take(&mut self, made: &RuntimePod) -> skiff_runtime::Result<u64> {
        loop {
            let now = *self.lease.borrow_and_update();
            let holds = now.holds(self.level.borrow().revision, boottime_ms());
            if holds {
                made.set_lease(now.until_ms).await?;
                return Ok(now.until_ms);
            }
            // There is none any more when the agent ends, and this with it.
            if self.lease.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Passes each renewal on, as long as the pod lives.
    pub async fn keep(mut self, made: RuntimePod) {
        loop {
            let until_ms = match self.take(&made).await {
                Ok(until_ms) => until_ms,
                Err(_) if made.state().fenced || made.state().gone => return,
                Err(error) => {
                    tracing::warn!("a pod's lease could not be renewed, trying again: {error}");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            let worth = self.lease.wait_for(|now| now.until_ms >= until_ms.saturating_add(WORTH_MS));
            // When no more come, the last one counts in full.
            if let Ok(Err(_)) = tokio::time::timeout(Duration::from_millis(WORTH_MS * 3 / 2), worth).await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_gap_raises_what_must_be_known() {
        let mut lease = Lease::default();
        let mut check = |until_ms, revision, now_ms, expect: (u64, u64)| {
            lease.renew(until_ms, revision, now_ms);
            assert_eq!((lease.until_ms, lease.revision), expect, "{now_ms}");
        };
        check(6000, 10, 1000, (6000, 10));
        check(7000, 20, 2000, (7000, 10));
        check(6500, 20, 2100, (7000, 10));
        check(13_000, 30, 8000, (13_000, 30));
    }

    #[test]
    fn pods_that_need_leave() {
        let check = |kind: &str, claim: &str, expect: bool| {
            let place = |host: &str| {
                json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]}]}}}})
            };
            let mut level = Desired::default();
            let claimed = |name: &str| ("d".to_owned(), name.to_owned());
            level.volumes.insert(claimed("local"), Arc::new(serde_json::from_value(place("n1")).unwrap()));
            level.volumes.insert(claimed("shared"), Arc::default());
            let one = json!({"spec": {"accessModes": ["ReadWriteOnce"], "csi": {}}});
            level.volumes.insert(claimed("one writer"), Arc::new(serde_json::from_value(one).unwrap()));
            let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u",
                    "ownerReferences": [{"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "o", "controller": true}]},
                "spec": {"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}});
            assert_eq!(is_needed(&serde_json::from_value(pod).unwrap(), &level), expect, "{kind} {claim}");
        };
        check("StatefulSet", "shared", true);
        check("StatefulSet", "local", false);
        check("ReplicaSet", "shared", false);
        check("ReplicaSet", "local", false);
        check("ReplicaSet", "one writer", true);
    }
}

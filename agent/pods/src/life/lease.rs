//! The node's fencing lease, and the task that passes it on to a pod's helper. See `skiff_types::fencing`.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use skiff_api::bug;
use skiff_runtime::{Pod as RuntimePod, boottime_ms};
use skiff_types::fencing::LEASE;
use tokio::sync::watch;

use crate::desired::Desired;
use crate::spec::translate::identity;
use crate::traits::PodIdentity;

/// A renewal goes to the helper when it is this much later than the last one.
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

/// The value of the annotation by which the control plane requests a lease for a pod.
pub fn request(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(LEASE)
}

/// Whether a frozen pod is harmless to its successor. It is not with a network volume, on which its processes would keep their locks.
fn is_safe_to_freeze(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    !volumes.any(|volume| volume.persistent_volume_claim.is_some() || volume.nfs.is_some())
}

/// What the control plane wants of a pod's lease.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Order {
    /// No server has been heard yet.
    Unknown,
    Release,
    Hold {
        request: String,
        freeze: bool,
    },
    /// The pod is deleted, perhaps because it was moved. It may terminate gracefully while its lease lasts, and never resumes.
    End,
}

fn order(level: &Desired, id: &PodIdentity) -> Order {
    let listed = level.pods.get(&(id.namespace.clone(), id.name.clone()));
    match listed.filter(|pod| pod.metadata.uid.as_ref() == Some(&id.uid)) {
        None if !level.synced => Order::Unknown,
        Some(pod) if request(pod).is_none() => Order::Release,
        Some(pod) if pod.metadata.deletion_timestamp.is_none() => {
            Order::Hold { request: request(pod).cloned().unwrap_or_default(), freeze: is_safe_to_freeze(pod) }
        }
        _ => Order::End,
    }
}

/// One pod's view of the node's lease and of the control plane's orders.
pub struct Keeper {
    lease: watch::Receiver<Lease>,
    level: watch::Receiver<Arc<Desired>>,
    id: PodIdentity,
}

impl Keeper {
    pub fn new(lease: watch::Receiver<Lease>, level: watch::Receiver<Arc<Desired>>, pod: &Pod) -> Keeper {
        Keeper { lease, level, id: identity(pod) }
    }

    /// The order, and the lease's deadline if the node may use it. Both come from one level: the lease holds only for a node that knows what was moved.
    fn look(&mut self) -> (Order, Option<u64>) {
        let (level, lease) = (self.level.borrow_and_update().clone(), *self.lease.borrow_and_update());
        (order(&level, &self.id), lease.holds(level.revision, boottime_ms()).then_some(lease.until_ms))
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.lease.changed() => {}
            Ok(()) = self.level.changed() => {}
            // The agent is stopping, and this task with it.
            else => std::future::pending().await,
        }
    }

    /// Waits until the pod is certain not to have been moved, so that its volumes may be mounted. False if it was deleted.
    pub async fn may_mount(mut self) -> bool {
        loop {
            match self.look() {
                (Order::Release, _) | (Order::Hold { .. }, Some(_)) => return true,
                (Order::End, _) => return false,
                _ => self.changed().await,
            }
        }
    }

    /// Waits until the helper has the lease that is requested of it, if any.
    pub async fn may_start(mut self, made: &RuntimePod) {
        let mut states = made.watch();
        loop {
            let state = states.borrow_and_update().clone();
            let lacks_lease = state.lease.map_or(!state.synced, |lease| !lease.armed) && !state.gone;
            if !lacks_lease || !matches!(self.look().0, Order::Hold { .. } | Order::End) {
                return;
            }
            tokio::select! { () = self.changed() => {}, Ok(()) = states.changed() => {} }
        }
    }

    /// Arms, renews and releases the helper's lease. `confirm` gets each request that is armed, and None once the lease is released, which ends this task.
    pub async fn keep<F: Future<Output = ()>>(mut self, made: RuntimePod, confirm: impl Fn(Option<String>) -> F) {
        let is_old_helper =
            made.watch().wait_for(|state| state.synced || state.gone).await.is_ok_and(|s| s.lease.is_none());
        // What the helper has: the order, and its deadline.
        let mut sent = (Order::Unknown, 0);
        loop {
            let (order, deadline_ms) = self.look();
            // An older helper kills where it should freeze, and its lease cannot be released and armed again. Its pod is not fenced until it is recreated.
            let order = if is_old_helper && matches!(order, Order::Hold { .. }) { Order::Release } else { order };
            let is_new = order != sent.0;
            let is_armed = made.state().lease.map_or(sent.0 != Order::Release, |lease| lease.armed);
            let is_due = |deadline_ms: u64| is_new || deadline_ms >= sent.1 + WORTH_MS;
            let result = match (&order, deadline_ms) {
                (Order::Release, _) if is_new => made.release_lease().await,
                (Order::Hold { freeze, .. }, Some(at_ms)) if is_due(at_ms) => made.set_lease(at_ms, *freeze).await,
                (Order::End, at_ms) if is_armed && is_due(at_ms.unwrap_or(0)) => {
                    made.set_lease(at_ms.unwrap_or(0), false).await
                }
                _ => {
                    self.changed().await;
                    continue;
                }
            };
            match (result, &order) {
                (Ok(()), Order::Hold { request, .. }) if is_new => confirm(Some(request.clone())).await,
                (Ok(()), Order::Release) => return confirm(None).await,
                (Ok(()), _) => {}
                (Err(_), _) if made.state().fenced || made.state().gone => return,
                (Err(error), _) => {
                    tracing::debug!(
                        namespace = self.id.namespace,
                        pod = self.id.name,
                        "cannot renew the fencing lease, retrying: {error}"
                    );
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
            sent = (order, deadline_ms.unwrap_or(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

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
    fn only_a_pod_that_is_still_wanted_may_resume() {
        let pod = |metadata: Value, volume: Value| -> Pod {
            let mut pod = json!({"metadata": metadata, "spec": {"containers": [], "volumes": [volume]}});
            (pod["metadata"]["name"], pod["metadata"]["namespace"]) = (json!("p"), json!("d"));
            serde_json::from_value(pod).unwrap()
        };
        let scratch = || json!({"name": "v", "emptyDir": {}});
        let leased = || json!({"uid": "u", "annotations": {LEASE: "7"}});
        let check = |synced: bool, listed: Option<Pod>, expect: Order| {
            let mut level = Desired { synced, ..Desired::default() };
            if let Some(pod) = listed {
                level.pods.insert(("d".to_owned(), "p".to_owned()), Arc::new(pod));
            }
            assert_eq!(order(&level, &identity(&pod(leased(), scratch()))), expect);
        };
        let hold = |freeze| Order::Hold { request: "7".into(), freeze };
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let deleted = json!({"uid": "u", "annotations": {LEASE: "7"}, "deletionTimestamp": "2026-01-01T00:00:00Z"});
        check(false, None, Order::Unknown);
        check(true, Some(pod(leased(), scratch())), hold(true));
        check(true, Some(pod(leased(), claim)), hold(false));
        check(true, Some(pod(json!({"uid": "u"}), scratch())), Order::Release);
        check(true, Some(pod(deleted, scratch())), Order::End);
        check(true, Some(pod(json!({"uid": "its successor"}), scratch())), Order::End);
        check(true, None, Order::End);
    }
}

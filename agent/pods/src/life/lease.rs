//! The node's fencing lease, which at-most-once pods need to keep running, and the task that forwards it to each pod's
//! shim process (helper). See `skiff_failover::fencing`.

use crate::desired::DesiredState;
use crate::spec::translate::identity;
use crate::traits::PodIdentity;
use crate::volumes::claim;
use k8s_openapi::api::core::v1::Pod;
use skiff_failover::fencing::LEASE;
use skiff_runtime::{Pod as RuntimePod, boottime_ms};
use skiff_storage::replicated;
use skiff_types::bug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A renewal is forwarded to the helper only if it extends the deadline by this much.
const RENEWAL_STEP_MS: u64 = 1000;
const RETRY: Duration = Duration::from_millis(100);

/// The deadline until which the node may run fenced pods, and the revision that it requires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lease {
    /// Milliseconds since boot.
    pub until_ms: u64,
    /// The lease is valid only once the node has seen this revision, which includes all earlier pod moves.
    pub revision: u64,
}

impl Lease {
    /// Applies a renewal. The required revision increases only after a lapse, because no pod is moved while the lease
    /// is valid.
    pub fn renew(&mut self, until_ms: u64, revision: u64, now_ms: u64) {
        if self.until_ms <= now_ms {
            self.revision = revision;
        }
        self.until_ms = self.until_ms.max(until_ms);
    }

    /// Whether the lease is valid at `now_ms` for a node that has seen `revision`.
    pub fn is_valid(self, revision: u64, now_ms: u64) -> bool {
        self.until_ms > now_ms && (revision >= self.revision || bug!("leave_without_knowing"))
    }
}

/// The value of the annotation by which the control plane requests a lease for a pod.
pub fn request(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(LEASE)
}

/// Whether a frozen pod is harmless to its successor. With a network volume it is not, because its processes would
/// still hold their locks. Those on a replicated volume exist only in this node's kernel.
fn is_safe_to_freeze(pod: &Pod, desired: &DesiredState) -> bool {
    let is_replicated = |volume| {
        let bound = claim(pod, volume).and_then(|(key, _)| desired.volumes.get(&key));
        bound.is_some_and(|bound| replicated::image_of(bound).is_some())
    };

    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    !volumes.any(|volume| volume.persistent_volume_claim.is_some() && !is_replicated(volume) || volume.nfs.is_some())
}

/// The desired state of a pod's lease.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LeaseIntent {
    /// The desired state is not synced yet.
    Unknown,
    Release,
    Hold {
        request: String,
        freeze: bool,
    },
    /// The pod is deleted, perhaps because it was moved. It may terminate gracefully while its lease lasts, and never
    /// resumes.
    Expire,
}

fn intent(desired: &DesiredState, id: &PodIdentity) -> LeaseIntent {
    let listed = desired.pods.get(&(id.namespace.clone(), id.name.clone()));
    match listed.filter(|pod| pod.metadata.uid.as_ref() == Some(&id.uid)) {
        None if !desired.synced => LeaseIntent::Unknown,
        Some(pod) if request(pod).is_none() => LeaseIntent::Release,
        Some(pod) if pod.metadata.deletion_timestamp.is_none() => LeaseIntent::Hold {
            request: request(pod).cloned().unwrap_or_default(),
            freeze: is_safe_to_freeze(pod, desired),
        },
        _ => LeaseIntent::Expire,
    }
}

/// Tracks the node's lease and the desired lease state for one pod.
pub struct LeaseHolder {
    lease: watch::Receiver<Lease>,
    desired: watch::Receiver<Arc<DesiredState>>,
    id: PodIdentity,
}

impl LeaseHolder {
    pub fn new(lease: watch::Receiver<Lease>, desired: watch::Receiver<Arc<DesiredState>>, pod: &Pod) -> LeaseHolder {
        LeaseHolder { lease, desired, id: identity(pod) }
    }

    /// The desired lease state, and the deadline if the lease is valid. Both use one snapshot, because validity depends
    /// on having seen all moves.
    fn snapshot(&mut self) -> (LeaseIntent, Option<u64>) {
        let desired = self.desired.borrow_and_update().clone();
        let lease = *self.lease.borrow_and_update();

        let intent = intent(&desired, &self.id);
        let deadline_ms = lease.is_valid(desired.revision, boottime_ms()).then_some(lease.until_ms);
        (intent, deadline_ms)
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.lease.changed() => {}
            Ok(()) = self.desired.changed() => {}
            // The agent is stopping, and this task with it.
            else => std::future::pending().await,
        }
    }

    /// Waits until the pod is certain not to have been moved, so that its volumes may be mounted. False if it was
    /// deleted.
    pub async fn may_mount(mut self) -> bool {
        loop {
            match self.snapshot() {
                (LeaseIntent::Release, _) | (LeaseIntent::Hold { .. }, Some(_)) => return true,
                (LeaseIntent::Expire, _) => return false,
                _ => self.changed().await,
            }
        }
    }

    /// Waits until the helper has armed the requested lease, if any.
    pub async fn may_start(mut self, sandbox: &RuntimePod) {
        let mut states = sandbox.watch();
        loop {
            let state = states.borrow_and_update().clone();
            let lacks_lease = state.lease.map_or(!state.synced, |lease| !lease.armed) && !state.gone;
            if !lacks_lease || !matches!(self.snapshot().0, LeaseIntent::Hold { .. } | LeaseIntent::Expire) {
                return;
            }
            tokio::select! { () = self.changed() => {}, Ok(()) = states.changed() => {} }
        }
    }

    /// Arms, renews and releases the helper's lease. `confirm` receives each armed request, and `None` on release,
    /// after which this returns.
    pub async fn run<F: Future<Output = ()>>(mut self, sandbox: RuntimePod, confirm: impl Fn(Option<String>) -> F) {
        let is_old_helper =
            sandbox.watch().wait_for(|state| state.synced || state.gone).await.is_ok_and(|state| state.lease.is_none());

        // The state and deadline last sent to the helper.
        let mut sent_intent = LeaseIntent::Unknown;
        let mut sent_deadline_ms = 0;
        loop {
            let (intent, deadline_ms) = self.snapshot();
            // COMPAT(0.1): those helpers kill where they should freeze, and cannot release a lease and arm it again.
            // Their pods are not fenced until they are recreated.
            let intent =
                if is_old_helper && matches!(intent, LeaseIntent::Hold { .. }) { LeaseIntent::Release } else { intent };

            let is_new = intent != sent_intent;
            let is_armed = sandbox.state().lease.map_or(sent_intent != LeaseIntent::Release, |lease| lease.armed);
            let is_due = |deadline_ms: u64| is_new || deadline_ms >= sent_deadline_ms + RENEWAL_STEP_MS;
            let result = match (&intent, deadline_ms) {
                (LeaseIntent::Release, _) if is_new => sandbox.release_lease().await,
                (LeaseIntent::Hold { freeze, .. }, Some(until_ms)) if is_due(until_ms) => {
                    sandbox.set_lease(until_ms, *freeze).await
                }
                (LeaseIntent::Expire, until_ms) if is_armed && is_due(until_ms.unwrap_or(0)) => {
                    sandbox.set_lease(until_ms.unwrap_or(0), false).await
                }
                _ => {
                    self.changed().await;
                    continue;
                }
            };

            match (result, &intent) {
                (Ok(()), LeaseIntent::Hold { request, .. }) if is_new => confirm(Some(request.clone())).await,
                (Ok(()), LeaseIntent::Release) => return confirm(None).await,
                (Ok(()), _) => {}
                (Err(_), _) if sandbox.state().fenced || sandbox.state().gone => return,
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
            sent_intent = intent;
            sent_deadline_ms = deadline_ms.unwrap_or(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn lapse_raises_required_revision() {
        let mut lease = Lease::default();
        let mut check = |until_ms, revision, now_ms, expected: (u64, u64)| {
            lease.renew(until_ms, revision, now_ms);
            assert_eq!((lease.until_ms, lease.revision), expected, "{now_ms}");
        };

        check(6000, 10, 1000, (6000, 10));
        check(7000, 20, 2000, (7000, 10));
        check(6500, 20, 2100, (7000, 10));
        check(13_000, 30, 8000, (13_000, 30));
    }

    #[test]
    fn deleted_pod_never_resumes() {
        let pod = |metadata: Value, volume: Value| -> Pod {
            let mut pod = json!({"metadata": metadata, "spec": {"containers": [], "volumes": [volume]}});
            (pod["metadata"]["name"], pod["metadata"]["namespace"]) = (json!("p"), json!("d"));
            skiff_json::from_value(pod).unwrap()
        };

        let scratch = || json!({"name": "v", "emptyDir": {}});
        let leased = || json!({"uid": "u", "annotations": {LEASE: "7"}});

        let check = |synced: bool, listed: Option<Pod>, expected: LeaseIntent| {
            let mut desired = DesiredState { synced, ..DesiredState::default() };
            if let Some(pod) = listed {
                desired.pods.insert(("d".to_owned(), "p".to_owned()), Arc::new(pod));
            }
            assert_eq!(intent(&desired, &identity(&pod(leased(), scratch()))), expected);
        };

        let hold = |freeze| LeaseIntent::Hold { request: "7".into(), freeze };
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let deleted = json!({"uid": "u", "annotations": {LEASE: "7"}, "deletionTimestamp": "2026-01-01T00:00:00Z"});
        check(false, None, LeaseIntent::Unknown);
        check(true, Some(pod(leased(), scratch())), hold(true));
        check(true, Some(pod(leased(), claim)), hold(false));
        check(true, Some(pod(json!({"uid": "u"}), scratch())), LeaseIntent::Release);
        check(true, Some(pod(deleted, scratch())), LeaseIntent::Expire);
        check(true, Some(pod(json!({"uid": "its successor"}), scratch())), LeaseIntent::Expire);
        check(true, None, LeaseIntent::Expire);
    }
}

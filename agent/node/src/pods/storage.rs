//! Connects replicated storage to the node's pods: their leases, and their restart when a volume has stopped working.

use crate::context::Agent;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_ceph::Fault;
use skiff_ceph::leases::{self, Owned};
use skiff_daemon::tasks::TaskResult;
use skiff_failover::fencing::LEASE;
use skiff_pods::{PodDirectory, PodEvent, Report};
use skiff_runtime::boottime_ms;

pub async fn note_leases(agent: &'static Agent) -> TaskResult {
    leases::note(&agent.storage, || owned_pods(agent)).await
}

fn owned_pods(agent: &Agent) -> Option<Owned> {
    let desired = agent.statics.level().borrow().clone();
    let lease = *agent.link.lease().borrow();
    if !desired.synced || !lease.is_valid(desired.revision, boottime_ms()) {
        return None;
    }

    // A finalizer can keep the object of a pod that was moved.
    let leased = desired.pods.values().map(|pod| &pod.metadata).filter(|pod| {
        pod.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LEASE))
            && pod.deletion_grace_period_seconds != Some(0)
    });
    let pods = leased.flat_map(|pod| &pod.uid).map(|uid| (uid.clone(), agent.runtime.pod_dir(uid))).collect();
    Some(Owned { until_ms: lease.until_ms, pods })
}

/// Kills the helper of each such pod. The pod manager then builds a new sandbox, which mounts the volume again.
pub async fn restart_broken_pods(agent: &'static Agent, pods: PodDirectory) -> TaskResult {
    let mut broken = agent.storage.broken_pods.subscribe();

    loop {
        let (uid, fault) = broken.recv().await?;
        let Some(((namespace, name), pod)) = pods.all().into_iter().find(|(_, pod)| pod.uid == uid) else { continue };
        let Some(Ok(pid)) = pod.sandbox.as_ref().map(skiff_runtime::Pod::helper_pid) else { continue };

        let message = match fault {
            Fault::ReadOnly => {
                "Killed the pod: the file system of its replicated volume has turned read-only. It restarts after a check"
            }
            _ => "Killed the pod: its replicated volume is no longer attached. It restarts unless it was moved",
        };
        let killed = kill(Pid::from_raw(pid), Signal::SIGKILL);
        tracing::warn!(pod = %format_args!("{namespace}/{name}"), ?killed, "{message}");

        let reason = "VolumeLost".into();
        let event =
            PodEvent { namespace, name, uid, warning: true, reason, message: message.into(), ..Default::default() };
        agent.link.report(Report::Event(event));
    }
}

//! Recovers container history from the pod's API status. Records are not synced, so a power failure can lose them, and
//! a run-once container must not run again.

use crate::life::observed::{ContainerObserved, Exit, ObservedPod, Stage};
use crate::life::restart::start_over;
use crate::spec::translate::container_id;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Marks as exited every instance that the status reports but that would otherwise be started here.
pub fn recover_from_status(pod: &Pod, observed: &mut ObservedPod, now_ms: u64) {
    let (Some(spec), Some(status), None) = (&pod.spec, &pod.status, &observed.end) else { return };
    if observed.containers.values().any(ContainerObserved::active) {
        return;
    }

    let lists = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let to_ms = |time: Option<&Time>| time.map_or(now_ms, |time| (time.0.as_millisecond().max(0) as u64).min(now_ms));
    let mut has_recovered = false;
    for reported in lists.into_iter().flatten().flatten() {
        let Some(state) = reported.state.as_ref().filter(|state| state.running.is_some() || state.terminated.is_some())
        else {
            continue;
        };
        let container = observed.containers.entry(reported.name.clone()).or_default();
        let attempt = reported.restart_count.max(0) as u32;
        if container.attempt > attempt || !matches!(container.stage, Stage::Waiting { .. }) {
            continue;
        }

        let terminated = state.terminated.as_ref();
        container.stage = Stage::Exited(Exit {
            id: container_id(&reported.name, attempt),
            code: terminated.map_or(137, |terminated| terminated.exit_code),
            reason: terminated
                .and_then(|terminated| terminated.reason.clone())
                .unwrap_or_else(|| "ContainerStatusUnknown".into()),
            started_ms: to_ms(terminated.and_then(|terminated| terminated.started_at.as_ref())),
            finished_ms: to_ms(terminated.and_then(|terminated| terminated.finished_at.as_ref())),
            ..Exit::default()
        });
        container.attempt = attempt;
        container.restarts = attempt;
        has_recovered = true;
    }

    if has_recovered {
        start_over(spec, observed, now_ms);
    }
}

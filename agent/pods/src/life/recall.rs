//! What the API remembers of a pod and its node does not. Records are not synced, so a power cut takes the newest; a container that is to run once must not run again for that.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::life::observed::{ContainerObserved, Exit, Observed, Stage, container_id};
use crate::life::restart::start_over;

/// Notes as ended every instance that the pod's status tells of, and that would be started here.
pub fn recall(pod: &Pod, observed: &mut Observed, now_ms: u64) {
    let (Some(spec), Some(status), None) = (&pod.spec, &pod.status, &observed.end) else { return };
    if observed.containers.values().any(ContainerObserved::active) {
        return;
    }
    let lists = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let ms = |time: Option<&Time>| time.map_or(now_ms, |time| (time.0.as_millisecond().max(0) as u64).min(now_ms));
    let mut has_forgotten = false;
    for told in lists.into_iter().flatten().flatten() {
        let Some(state) = told.state.as_ref().filter(|state| state.running.is_some() || state.terminated.is_some())
        else {
            continue;
        };
        let (seen, attempt) =
            (observed.containers.entry(told.name.clone()).or_default(), told.restart_count.max(0) as u32);
        if seen.attempt > attempt || !matches!(seen.stage, Stage::Waiting { .. }) {
            continue;
        }
        let ended = state.terminated.as_ref();
        seen.stage = Stage::Exited(Exit {
            id: container_id(&told.name, attempt),
            code: ended.map_or(137, |ended| ended.exit_code),
            reason: ended.and_then(|ended| ended.reason.clone()).unwrap_or_else(|| "ContainerStatusUnknown".into()),
            started_ms: ms(ended.and_then(|ended| ended.started_at.as_ref())),
            finished_ms: ms(ended.and_then(|ended| ended.finished_at.as_ref())),
            ..Exit::default()
        });
        (seen.attempt, seen.restarts, has_forgotten) = (attempt, attempt, true);
    }
    if has_forgotten {
        start_over(spec, observed, now_ms);
    }
}

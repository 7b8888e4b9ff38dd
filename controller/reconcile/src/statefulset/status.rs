//! Computes a StatefulSet's status.

use super::{REVISION, STATEFUL, StatefulSetState};
use crate::action::{Action, Context, Plan, value};
use crate::replica_failure::FAILURE;
use crate::{pods, stalled};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use skiff_objects::rollback::Rollback;
use skiff_view::Pod;
use std::sync::Arc;

/// After a rollback, the update revision is the failed one and no pod counts as updated, so no client sees a success.
pub fn status(
    context: &Context<'_>,
    state: &StatefulSetState<'_>,
    pods: &[Arc<Pod>],
    rollback: Option<&Rollback>,
    plan: &mut Plan,
) {
    let min_ready = state.spec.min_ready_seconds.unwrap_or(0);
    let count = |predicate: &dyn Fn(&Pod) -> bool| {
        i32::try_from(pods.iter().filter(|pod| predicate(pod)).count()).unwrap_or(i32::MAX)
    };
    let on_revision = |name: &str| {
        count(&|pod| !pod.is_deleting() && pod.labels.get(REVISION).is_some_and(|revision| revision == name))
    };

    let total = count(&|_| true);
    let ready = count(&|pod| pod.is_ready() && !pod.is_finished());
    let updated = on_revision(&state.updated.name);
    let desired = state.spec.replicas.unwrap_or(1);
    let available = count(&|pod| !pod.is_finished() && pods::availability(context, pod, min_ready).is_ok());
    for available_at in pods.iter().filter_map(|pod| pods::availability(context, pod, min_ready).err().flatten()) {
        plan.requeue_at(available_at);
    }

    // Once all pods are updated and ready, the update revision becomes the current one.
    let is_rolled_out = updated == desired && ready == desired && total == desired;
    let current = if is_rolled_out { &state.updated } else { &state.current };
    let non_zero = |count: i32| Some(count).filter(|count| *count != 0);

    let old = state.set.status.clone().unwrap_or_default();
    let mut conditions = old.conditions.clone().unwrap_or_default();
    conditions.retain(|condition| condition.type_ != FAILURE || total < desired);
    stalled::sync(&mut conditions, rollback, context.now);

    let new = StatefulSetStatus {
        available_replicas: Some(available),
        collision_count: old.collision_count.or(Some(0)),
        conditions: Some(conditions).filter(|list| !list.is_empty()),
        current_replicas: non_zero(on_revision(&current.name)),
        current_revision: Some(current.name.clone()),
        observed_generation: state.parent.meta.generation,
        ready_replicas: non_zero(ready),
        replicas: total,
        update_revision: Some(rollback.map_or(&state.updated.name, |rollback| &rollback.failed).clone()),
        updated_replicas: non_zero(updated).filter(|_| rollback.is_none()),
    };

    if new != old {
        let object = StatefulSet { status: Some(new), ..state.set.clone() };
        plan.push(Action::Update {
            resource: STATEFUL.resource(),
            object: value(&object),
            subresource: Some("status"),
        });
    }
}

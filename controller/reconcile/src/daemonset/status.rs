//! Computes a DaemonSet's status. All counts are numbers of nodes.

use super::eligibility::Eligibility;
use super::{DAEMONS, DaemonState, HASH};
use crate::action::{Action, Context, Plan, value};
use crate::replica_failure::FAILURE;
use crate::{pods, stalled};
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};
use skiff_objects::rollback::Rollback;

/// After a rollback, no node counts as updated, so no client sees a success.
pub fn status(context: &Context<'_>, state: &DaemonState<'_>, rollback: Option<&Rollback>, plan: &mut Plan) {
    let mut new = DaemonSetStatus { observed_generation: state.set.metadata.generation, ..Default::default() };
    let mut available = 0;
    let mut updated = 0;

    for slot in &state.slots {
        let oldest_pod = slot.pods.first();
        if slot.eligibility != Eligibility::Eligible {
            new.number_misscheduled += i32::from(oldest_pod.is_some());
            continue;
        }

        new.desired_number_scheduled += 1;
        new.current_number_scheduled += i32::from(oldest_pod.is_some());
        new.number_ready += i32::from(slot.pods.iter().any(|pod| pod.is_ready() && !pod.is_deleting()));
        updated += i32::from(oldest_pod.is_some_and(|pod| pod.labels.get(HASH) == Some(&state.hash)));

        let active = slot.pods.iter().filter(|pod| pods::is_active(pod));
        let states: Vec<_> =
            active.map(|pod| pods::availability(context, pod, state.spec.min_ready_seconds.unwrap_or(0))).collect();
        available += i32::from(states.iter().any(Result::is_ok));
        for available_at in states.into_iter().filter_map(|state| state.err().flatten()) {
            plan.requeue_at(available_at);
        }
    }

    let non_zero = |count: i32| Some(count).filter(|count| *count != 0);
    new.number_available = non_zero(available);
    new.updated_number_scheduled = non_zero(updated).filter(|_| rollback.is_none());
    new.number_unavailable = non_zero(new.desired_number_scheduled - available);

    let old = state.set.status.clone().unwrap_or_default();
    let is_missing = new.current_number_scheduled < new.desired_number_scheduled;
    let retained =
        old.conditions.iter().flatten().filter(|condition| condition.type_ != FAILURE || is_missing).cloned();
    let mut conditions: Vec<_> = retained.collect();
    stalled::sync(&mut conditions, rollback, context.now);
    new.conditions = Some(conditions).filter(|list| !list.is_empty());
    new.collision_count = old.collision_count;

    if new != old {
        let object = DaemonSet { status: Some(new), ..state.set.clone() };
        plan.push(Action::Update { resource: DAEMONS.resource(), object: value(&object), subresource: Some("status") });
    }
}

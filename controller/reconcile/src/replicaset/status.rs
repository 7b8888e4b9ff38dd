//! Computes the replica counts in a ReplicaSet's status.

use super::{ReplicaSetState, SETS, probation};
use crate::action::{Action, Context, Plan};
use crate::replica_failure::FAILURE;
use crate::serving;
use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use skiff_view::Pod;
use std::sync::Arc;

pub fn status(
    context: &Context<'_>,
    state: &ReplicaSetState<'_>,
    active: &[Arc<Pod>],
    terminating: usize,
    plan: &mut Plan,
) {
    let set = state.set;
    let workload = state.parent.workload;
    let Some(spec) = &set.spec else { return };
    let template_labels = spec
        .template
        .as_ref()
        .and_then(|template| template.metadata.as_ref())
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default();
    let is_fully_labelled = |pod: &Pod| template_labels.iter().all(|(key, value)| pod.labels.get(key) == Some(value));

    let mut available = 0;
    for pod in active {
        match serving::availability(context, pod, spec.min_ready_seconds.unwrap_or(0)) {
            Ok(()) => match probation::end(context, set, pod) {
                Some(end) => plan.requeue_at(end),
                None => available += 1,
            },
            Err(Some(available_at)) => plan.requeue_at(available_at),
            Err(None) => {}
        }
    }

    let count = |count: usize| Some(count as i32).filter(|count| *count != 0);
    let old = set.status.clone().unwrap_or_default();
    let is_missing_pods = (active.len() as i64) < i64::from(spec.replicas.unwrap_or(1));
    let mut retained = old.conditions.clone();
    if let Some(list) = &mut retained {
        list.retain(|condition| condition.type_ != FAILURE || is_missing_pods);
    }
    let retained = retained.filter(|list| !list.is_empty());

    let new = ReplicaSetStatus {
        replicas: active.len() as i32,
        fully_labeled_replicas: count(active.iter().filter(|pod| is_fully_labelled(pod)).count()),
        ready_replicas: count(active.iter().filter(|pod| pod.is_ready()).count()),
        available_replicas: count(available),
        // ReplicationControllers have no such field.
        terminating_replicas: (*workload == SETS).then_some(terminating as i32),
        observed_generation: set.metadata.generation,
        conditions: retained,
    };

    if new != old {
        let object = (state.with_status)(new);
        plan.push(Action::Update { resource: workload.resource(), object, subresource: Some("status") });
    }
}

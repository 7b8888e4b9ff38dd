//! Records on the ReplicaSets of a Compose service the ports on which it has listened, so that a new version is not
//! available before it [serves](crate::serving).
//!
//! The old pods alone would not do: they are gone in a `Recreate` rollout, and listen on nothing while they restart.
//! A replaced version keeps its own ports, for a rollback. Other Deployments roll as in Kubernetes.

use super::family::{DeploymentState, annotation, replicas, revision};
use crate::action::{Action, value};
use crate::{replicaset, serving};
use k8s_openapi::api::apps::v1::ReplicaSet;
use skiff_compose_proto::annotations::SERVICE_LABEL;
use skiff_failover::listening::{AWAIT_PORTS, EXPECTED_PORTS, PortSet};
use skiff_view::{Pod, View};

/// The write that must precede the next step of the rollout, if any.
pub(super) fn record(view: &View, state: &DeploymentState<'_>) -> Option<Action> {
    if !is_compose_service(state) {
        return None;
    }

    let stopping = state.new.iter().filter(|_| state.desired_replicas() == 0);
    for set in state.old.iter().chain(stopping).filter(|set| replicas(set) > 0) {
        if let Some(ports) = own_ports(view, set).filter(|ports| Some(ports.as_str()) != recorded(set)) {
            return Some(annotate(set, &ports));
        }
    }

    // The old version may have begun to listen after the new one was created.
    let new = state.new.as_ref().filter(|new| recorded(new).is_none() && is_rolling(state))?;
    Some(annotate(new, for_new_version(state)?))
}

/// The annotation for a ReplicaSet that has not served yet.
pub(super) fn for_new_version<'s>(state: &'s DeploymentState<'_>) -> Option<&'s str> {
    if annotation(&state.deployment.metadata, AWAIT_PORTS) == Some("false") {
        return None;
    }

    let previous = state.old.iter().max_by_key(|set| (available(set) > 0, revision(&set.metadata)))?;
    recorded(previous).filter(|ports| !ports.is_empty())
}

/// Whether the new ReplicaSet's status still counts pods that do not listen. Its controller is about to correct that.
pub(super) fn has_stale_status(view: &View, state: &DeploymentState<'_>) -> bool {
    state.new.as_ref().filter(|new| recorded(new).is_some() && is_rolling(state)).is_some_and(|new| {
        pods_of(view, new).filter(|pod| serving::missing_ports(view, pod).is_empty()).count() < available(new)
    })
}

fn is_compose_service(state: &DeploymentState<'_>) -> bool {
    let labels = state.spec.template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    labels.is_some_and(|labels| labels.contains_key(SERVICE_LABEL))
}

fn is_rolling(state: &DeploymentState<'_>) -> bool {
    state.old.iter().any(|set| replicas(set) > 0)
}

fn available(set: &ReplicaSet) -> usize {
    set.status.as_ref().and_then(|status| usize::try_from(status.available_replicas?).ok()).unwrap_or(0)
}

fn recorded(set: &ReplicaSet) -> Option<&str> {
    annotation(&set.metadata, EXPECTED_PORTS)
}

fn pods_of<'a>(view: &'a View, set: &'a ReplicaSet) -> impl Iterator<Item = &'a Pod> {
    let controlled = view.pods_of(set.metadata.uid.as_deref().unwrap_or_default());
    controlled.filter(|(key, _)| Some(&key.namespace) == set.metadata.namespace.as_ref()).map(|(_, pod)| &**pod)
}

/// The ports of the set's serving pods. `None` if there is nothing to record or to correct.
fn own_ports(view: &View, set: &ReplicaSet) -> Option<String> {
    let pods: Vec<_> = pods_of(view, set).filter(|pod| serving::serves(view, pod)).collect();
    let ports: PortSet = pods.iter().flat_map(|pod| &pod.listening).flat_map(PortSet::iter).collect();

    pods.iter().any(|pod| pod.listening.is_some() || recorded(set).is_some()).then(|| ports.to_string())
}

fn annotate(set: &ReplicaSet, ports: &str) -> Action {
    let mut changed = set.clone();
    changed.metadata.annotations.get_or_insert_default().insert(EXPECTED_PORTS.into(), ports.into());
    Action::Update { resource: replicaset::resource(), object: value(&changed), subresource: None }
}

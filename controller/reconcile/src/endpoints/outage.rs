//! Decides whether a Service that has lost its last pod is about to get another, so that the proxy holds its requests.
//!
//! An outage begins only when serving pods are taken away, which excludes a first deploy, a crash and a failing probe.
//! The slices remember it until a pod serves, the replacement fails, or [`OUTAGE_MAX`] has passed.

use super::backends::is_down;
use crate::action::{Context, time};
use crate::clock::after;
use crate::failover::{Policy, policy};
use crate::pods::{is_active, selects};
use crate::serving::listens_for;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, PodTemplateSpec, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_failover::pod_moves::is_cordoned;
use skiff_routing::outage::{LOST, REPLACING_SINCE};
use skiff_view::{Key, Pod, Trouble, View};

const OUTAGE_MAX: SignedDuration = SignedDuration::from_mins(2);
/// The status of pods lags behind the return of a node by less than this.
const RETURN_TIME: SignedDuration = SignedDuration::from_secs(10);

/// When an outage that began at `since` stops counting as a replacement.
pub(super) fn expiry(since: Timestamp) -> Timestamp {
    after(since, OUTAGE_MAX)
}

/// The time since which the Service has been waiting for a replacement, if it is.
pub(super) fn replacing_since(context: &Context<'_>, service: &Service, slices: &[EndpointSlice]) -> Option<Timestamp> {
    let namespace = service.metadata.namespace.as_deref()?;
    let selector = service.spec.as_ref()?.selector.as_ref()?;
    let active = || context.view.pods_labelled(namespace, selector).map(|(_, pod)| &**pod).filter(|pod| is_active(pod));
    if active().any(|pod| pod.is_ready() && !is_down(context, pod) && listens_for(context.view, pod, service)) {
        return None;
    }

    let recorded = slices.iter().find_map(|slice| skiff_types::meta::parse_time(annotation(slice, REPLACING_SINCE)?));
    let since = recorded.or_else(|| has_just_lost_its_pods(context, namespace, slices).then(|| time(context.now).0))?;
    if context.now.duration_since(since).abs() >= OUTAGE_MAX {
        return None;
    }

    let (down, others): (Vec<_>, Vec<_>) = active().partition(|pod| is_down(context, pod));
    let will_move =
        |pod: &Pod| !matches!(policy(context.view, context.settings.stateful_failover, pod), Policy::Wait(_));
    let is_expected = match (&down[..], &others[..]) {
        ([], []) => has_workload(context.view, namespace, service),
        (down, []) => {
            down.iter().any(|pod| will_move(pod) || node_of(context.view, pod).is_some_and(is_in_maintenance))
        }
        (_, others) => others.iter().any(|pod| is_starting(context, pod, since)),
    };
    is_expected.then_some(since)
}

fn annotation<'s>(slice: &'s EndpointSlice, key: &str) -> Option<&'s str> {
    slice.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether the slices offer pods, all of which have since been stopped or lost.
fn has_just_lost_its_pods(context: &Context<'_>, namespace: &str, slices: &[EndpointSlice]) -> bool {
    let is_offered = |slice: &EndpointSlice, endpoint: &Endpoint| {
        let mut lost = annotation(slice, LOST).unwrap_or_default().split(',');
        endpoint.conditions.as_ref().is_some_and(|state| state.ready == Some(true) && state.terminating != Some(true))
            && !lost.any(|address| endpoint.addresses.iter().any(|own| own == address))
    };
    let is_taken_away = |endpoint: &Endpoint| {
        let reference = endpoint.target_ref.clone().unwrap_or_default();
        let pod = context.view.pods.get(&Key::new(namespace, reference.name.unwrap_or_default()));
        pod.filter(|pod| Some(&pod.identity.uid) == reference.uid.as_ref()).is_none_or(|pod| {
            !is_active(pod) || is_down(context, pod) || node_of(context.view, pod).is_some_and(is_shut_down)
        })
    };

    let offered = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten().filter(|one| is_offered(slice, one)));
    let offered: Vec<_> = offered.collect();
    !offered.is_empty() && offered.into_iter().all(is_taken_away)
}

/// Whether nothing is known to keep an unready pod from serving soon.
fn is_starting(context: &Context<'_>, pod: &Pod, outage_start: Timestamp) -> bool {
    let has_just_returned = |node: &Node| {
        let ready = ready_condition(node).filter(|condition| condition.status == "True");
        let since = ready.and_then(|condition| condition.last_transition_time.as_ref());
        since.is_some_and(|since| since.0 >= outage_start && context.now.duration_since(since.0) < RETURN_TIME)
    };

    match pod.trouble.as_deref() {
        None | Some(Trouble::Preparing { .. }) => true,
        // It may be pinned to a machine that reboots.
        Some(Trouble::Unschedulable { .. }) => {
            context.view.nodes.values().any(|node| is_in_maintenance(node) || has_just_returned(node))
        }
        Some(_) => node_of(context.view, pod).is_some_and(|node| is_shut_down(node) || has_just_returned(node)),
    }
}

fn node_of<'v>(view: &'v View, pod: &Pod) -> Option<&'v Node> {
    Some(view.nodes.get(&Key::new("", pod.node.as_deref()?))?)
}

fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")
}

/// A node that has failed cannot report this; its condition is `Unknown`.
fn is_shut_down(node: &Node) -> bool {
    ready_condition(node).is_some_and(|condition| condition.status == "False")
}

fn is_in_maintenance(node: &Node) -> bool {
    // The taint outlasts the cordon for a moment.
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    is_shut_down(node) || is_cordoned(node) || taints.any(|taint| taint.key == "node.kubernetes.io/unschedulable")
}

/// Whether a controller will create a pod for the Service.
fn has_workload(view: &View, namespace: &str, service: &Service) -> bool {
    let wants = |metadata: &ObjectMeta, replicas: Option<i32>, template: Option<&PodTemplateSpec>| {
        let labels = template.and_then(|template| template.metadata.as_ref()?.labels.as_ref());
        metadata.deletion_timestamp.is_none() && replicas != Some(0) && selects(service, labels)
    };

    // A Deployment's ReplicaSets are all empty in the middle of a `Recreate` rollout, and they outlive its deletion.
    let mut other_sets = view.replica_sets.namespace(namespace).map(|(_, set)| set).filter(|set| {
        set.replicas > 0 && set.packed.identity.controller().is_none_or(|owner| owner.kind != "Deployment")
    });

    view.deployments.namespace(namespace).any(|(_, owner)| {
        owner.spec.as_ref().is_some_and(|spec| wants(&owner.metadata, spec.replicas, Some(&spec.template)))
    }) || view.stateful_sets.namespace(namespace).any(|(_, owner)| {
        owner.spec.as_ref().is_some_and(|spec| wants(&owner.metadata, spec.replicas, Some(&spec.template)))
    }) || view
        .daemon_sets
        .namespace(namespace)
        .any(|(_, owner)| owner.spec.as_ref().is_some_and(|spec| wants(&owner.metadata, None, Some(&spec.template))))
        || view.replication_controllers.namespace(namespace).any(|(_, owner)| {
            owner.spec.as_ref().is_some_and(|spec| wants(&owner.metadata, spec.replicas, spec.template.as_ref()))
        })
        || other_sets.any(|set| {
            let owner = set.packed.read();
            owner.spec.as_ref().is_some_and(|spec| wants(&owner.metadata, spec.replicas, spec.template.as_ref()))
        })
}

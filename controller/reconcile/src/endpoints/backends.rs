//! Selects the pods that back a Service and computes their endpoint conditions.
//!
//! A pod serves while it is Ready and its node is not suspected. Missing heartbeats alone never remove a Service's last
//! endpoints: if every ready pod is on a lost node, they all stay, so that an isolated control plane cannot break a
//! working Service.
//!
//! A replacement that does not [listen](crate::serving) yet gets no traffic while another pod does. Without another, it
//! is an endpoint at once, so that no client waits for its node's report.
//!
//! A Service can also fall back to unready pods while no pod serves.

use crate::action::Context;
use crate::{nodes, pods, serving};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Service, ServicePort};
use skiff_compose_proto::annotations::FALL_BACK_TO_UNREADY;
use skiff_types::bug;
use skiff_view::{Key, Lease, Pod, Trouble};
use std::sync::Arc;

/// A pod that backs a Service, with its endpoint conditions.
pub(super) struct Backend {
    pub pod: Arc<Pod>,
    /// The zone of its node.
    pub zone: Option<String>,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// Its node has probably failed.
    pub is_lost: bool,
}

pub(super) fn select_backends(context: &Context<'_>, service: &Service) -> Vec<Backend> {
    let publishes_all = service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true);
    let is_set = |key: &str| {
        let value = service.metadata.annotations.as_ref().and_then(|annotations| annotations.get(key));
        value.is_some_and(|value| value == "true")
    };
    let publishes_unready = is_set(skiff_types::keys::PUBLISH_UNREADY);

    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default();
    let candidates: Vec<_> = context
        .view
        .pods_labelled(namespace, &selector)
        .filter(|(_, pod)| pod.ip.is_some() && !pod.is_finished())
        .map(|(_, pod)| pod.clone())
        .collect();

    // The pod was ready when its node last reported it.
    let was_ready = |pod: &Pod| pod.is_ready() || pods::unready_reason(pod) == Some(nodes::NODE_LOST);
    let is_healthy = |pod: &Pod| pod.is_ready() && !is_down(context, pod);
    let should_keep_lost_pods = !candidates.iter().any(|pod| is_healthy(pod) && !pod.is_deleting());
    let listens = |pod: &Pod| serving::listens_for(context.view, pod, service);
    let has_listener = candidates.iter().any(|pod| is_healthy(pod) && listens(pod));
    let serves =
        |pod: &Pod| (is_healthy(pod) || (should_keep_lost_pods && was_ready(pod))) && (!has_listener || listens(pod));

    let falls_back = is_set(FALL_BACK_TO_UNREADY) && !candidates.iter().any(|pod| serves(pod));
    let fallbacks = if falls_back { fallback_pods(context, &candidates) } else { Vec::new() };

    let backend = |pod: Arc<Pod>| {
        let is_fallback = fallbacks.iter().any(|other| Arc::ptr_eq(other, &pod));
        let takes_traffic = bug!("unready_pods_are_endpoints") || serves(&pod) || is_fallback;
        let is_published = takes_traffic || (publishes_unready && !pod.awaits_machine() && !is_down(context, &pod));
        let is_terminating = pod.is_deleting() && !bug!("ending_pods_are_endpoints");
        // An endpoint that is `serving` but neither ready nor terminating gets no traffic and keeps its own DNS name.
        let keeps_name = pod.is_ready() && !is_terminating && hostname(service, &pod).is_some();

        let node = pod.node.as_deref().and_then(|name| context.view.nodes.get(&Key::new("", name)));
        let zone = node.and_then(|node| node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone").cloned());
        let is_ready = publishes_all || (is_published && !is_terminating);
        let is_lost = is_down(context, &pod);
        Backend {
            is_lost,
            zone,
            ready: is_ready,
            serving: takes_traffic || keeps_name,
            terminating: is_terminating,
            pod,
        }
    };
    candidates.into_iter().map(backend).collect()
}

/// The unready pods that are most likely to respond: the running ones of the oldest version. Those of a rollout may
/// still be starting.
fn fallback_pods(context: &Context<'_>, candidates: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
    let runs = |pod: &&Arc<Pod>| {
        let is_started = matches!(pod.trouble.as_deref(), None | Some(Trouble::Crashing { stable_at: Some(_), .. }));
        is_started && !pod.has_completed && !pod.awaits_machine() && !pod.is_deleting() && !is_down(context, pod)
    };

    let Some(oldest) = candidates.iter().filter(runs).min_by_key(|pod| pod.created) else { return Vec::new() };
    candidates.iter().filter(runs).filter(|pod| pod.labels == oldest.labels).cloned().collect()
}

/// Whether the pod's node has probably failed, or has stopped the pod because its fencing lease expired.
pub(super) fn is_down(context: &Context<'_>, pod: &Pod) -> bool {
    let is_fenced =
        pod.lease == Lease::Armed && pod.node.as_deref().is_some_and(|node| context.liveness.has_lapsed(node));
    pods::is_suspected(context, pod) || is_fenced
}

/// The Service's IP families. Never empty.
pub(super) fn families(service: &Service) -> Vec<&'static str> {
    match service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref()) {
        None | Some([]) => vec!["IPv4"],
        Some(families) => families.iter().map(|family| if family == "IPv6" { "IPv6" } else { "IPv4" }).collect(),
    }
}

/// A Service port, resolved for one pod.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResolvedPort {
    pub name: Option<String>,
    pub protocol: String,
    pub number: i32,
    pub app_protocol: Option<String>,
}

/// Pods with equal ports share a slice.
pub(super) type Ports = Vec<ResolvedPort>;

pub(super) fn ports_of(service: &Service, pod: &Pod) -> Ports {
    let resolve = |(port, number): (&ServicePort, i32)| {
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
        ResolvedPort { name: port.name.clone(), protocol, number, app_protocol: port.app_protocol.clone() }
    };
    pods::target_ports(service, pod).map(resolve).collect()
}

pub(super) fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: Some(pod.identity.key.namespace.clone()),
        name: Some(pod.identity.key.name.clone()),
        uid: Some(pod.identity.uid.clone()),
        ..Default::default()
    }
}

/// The last transition time of the pod's Ready condition.
pub(super) fn changed_at(pod: &Pod) -> Option<Timestamp> {
    pod.ready.as_ref()?.since
}

pub(super) fn created_at(service: &Service) -> Option<Timestamp> {
    service.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

/// The pod's DNS hostname under this Service.
pub(super) fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let name = pod.hostname.as_deref()?;
    (pod.spec.subdomain.as_deref() == service.metadata.name.as_deref()).then(|| name.to_owned())
}

//! Decides whether a pod serves, for drains, reboots, failovers and Compose deploys.
//!
//! A pod without a readiness probe is Ready as soon as it runs, often long before it listens. It therefore serves only
//! once it listens on the Service and host ports on which its original listens. Declared ports alone would not do: many
//! are never opened, and most Compose services declare none.
//!
//! A pod and its spares are each other's originals, because a pod whose node returns starts again while its spare
//! serves. The original of a Compose service's pod is also the previous version, whose ports are on its ReplicaSet.
//! A StatefulSet's pod has no spare, so the other members stand in until it has opened a port.
//!
//! Unknown ports, as with a probe, require nothing and meet every requirement. COMPAT(0.4): those agents report none.

use crate::action::Context;
use crate::clock::after;
use crate::pods;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Service;
use serde::{Deserialize, Serialize};
use skiff_compose_proto::annotations::ALL_PORTS;
use skiff_failover::listening::{Port, PortSet};
use skiff_view::{Key, Pod, View};

/// An edit of a Service can end the wait for a port, and wakes no workload controller.
const SERVICE_POLL: SignedDuration = SignedDuration::from_secs(5);
/// Bounds the search for a member of a StatefulSet that listens.
const MEMBERS_MAX: usize = 8;

/// The ports on which clients reach a pod, and so its replacement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ports {
    /// Those that a Service or a host port names.
    named: PortSet,
    /// All of them, if a Service leads to every port. The program may have picked some at random.
    reachable: PortSet,
}

/// Whether the pod is active, Ready and not suspected, and listens where its original does.
pub fn serves(view: &View, pod: &Pod) -> bool {
    pods::is_active(pod) && pod.is_ready() && !pod.is_suspected && missing_ports(view, pod).is_empty()
}

/// The ports to remember of a pod that stops before its replacement starts.
pub fn ports(view: &View, original: &Pod) -> Ports {
    original
        .listening
        .as_ref()
        .map(|open| Ports::among(open, original, services_of(view, original)))
        .unwrap_or_default()
}

/// As [`serves`], for the replacement of a pod that had these ports.
pub fn serves_on(view: &View, replacement: &Pod, ports: &Ports) -> bool {
    serves(view, replacement) && ports.missing_in(replacement).is_empty()
}

/// The ports of its original that keep the pod from serving.
pub fn missing_ports(view: &View, pod: &Pod) -> PortSet {
    missing_behind(view, pod, || services_of(view, pod))
}

/// Whether the pod listens where the clients of one Service reach its original.
pub(crate) fn listens_for(view: &View, pod: &Pod, service: &Service) -> bool {
    // A program may look itself up in its headless Service before it listens.
    let is_headless = service.spec.as_ref().is_some_and(|spec| spec.cluster_ip.as_deref() == Some("None"));
    is_headless || missing_behind(view, pod, || std::iter::once(service)).is_empty()
}

/// As [`pods::availability`], for a pod that must also listen.
pub(crate) fn availability(context: &Context<'_>, pod: &Pod, min_seconds: i32) -> Result<(), Option<Timestamp>> {
    pods::availability(context, pod, min_seconds)?;
    if !missing_ports(context.view, pod).is_empty() {
        return Err(Some(after(context.now, SERVICE_POLL)));
    }
    Ok(())
}

fn services_of<'a>(view: &'a View, pod: &'a Pod) -> impl Iterator<Item = &'a Service> {
    let services = view.services.namespace(&pod.identity.key.namespace).map(|(_, service)| &**service);
    services.filter(|service| pods::selects(service, Some(&pod.labels)))
}

fn ports_of_twins<'a>(view: &'a View, pod: &'a Pod) -> impl Iterator<Item = &'a PortSet> {
    view.twins_of(pod).filter(|twin| !twin.is_finished()).filter_map(|twin| twin.listening.as_ref())
}

fn ports_of_member<'a>(view: &'a View, pod: &'a Pod) -> Option<&'a PortSet> {
    let owner = pod.identity.controller().filter(|owner| owner.kind == "StatefulSet")?;
    let members = view
        .pods_of(&owner.uid)
        .take(MEMBERS_MAX)
        .filter(|(key, member)| key.namespace == pod.identity.key.namespace && member.is_ready());
    members.filter_map(|(_, member)| member.listening.as_ref()).find(|ports| !ports.is_empty())
}

fn ports_of_previous_version<'a>(view: &'a View, pod: &Pod) -> Option<&'a PortSet> {
    let owner = pod.identity.controller().filter(|owner| owner.kind == "ReplicaSet")?;
    view.replica_sets.get(&Key::new(&pod.identity.key.namespace, &owner.name))?.expected_ports.as_ref()
}

fn missing_behind<'a, S: Iterator<Item = &'a Service>>(view: &View, pod: &Pod, services: impl Fn() -> S) -> PortSet {
    let Some(open) = pod.listening.as_ref() else { return PortSet::default() };
    let has_more = |ports: &&PortSet| ports.iter().any(|port| open.lacks(port));

    let member = if open.is_empty() { ports_of_member(view, pod) } else { None };
    let mut missing = Vec::new();
    for original in ports_of_twins(view, pod).chain(member).filter(has_more) {
        missing.extend(Ports::among(original, pod, services()).missing_in(pod).iter());
    }

    if let Some(previous) = ports_of_previous_version(view, pod).filter(has_more) {
        let mut ports = Ports::among(previous, pod, services());
        // A new version may change or drop the ports that nothing names, as long as it listens at all.
        if server_ports(open).next().is_some() {
            ports.reachable = PortSet::default();
        }
        missing.extend(ports.missing_in(pod).iter());
    }
    missing.into_iter().collect()
}

fn server_ports(ports: &PortSet) -> impl Iterator<Item = Port> {
    ports.iter().filter(|port| !port.may_be_client())
}

fn leads_to_all_ports(service: &Service) -> bool {
    service.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(ALL_PORTS))
        || service.spec.as_ref().is_some_and(|spec| spec.ports.as_ref().is_none_or(Vec::is_empty))
}

impl Ports {
    /// Those of `open` to which the pod's host ports and these Services lead.
    fn among<'a>(open: &PortSet, pod: &Pod, services: impl Iterator<Item = &'a Service>) -> Ports {
        let if_open = |protocol: Option<&str>, number| {
            Port::new(protocol.unwrap_or("TCP"), number).filter(|port| open.contains(*port))
        };
        let on_host = pod.spec.ports().filter(|port| port.host_port > Some(0));
        let mut named: Vec<_> =
            on_host.filter_map(|port| if_open(port.protocol.as_deref(), port.container_port)).collect();

        let mut has_all_ports = false;
        for service in services {
            has_all_ports |= leads_to_all_ports(service);
            let targets = pods::target_ports(service, pod);
            named.extend(targets.filter_map(|(port, number)| if_open(port.protocol.as_deref(), number)));
        }

        // In the node's network, most sockets belong to other programs.
        let reachable =
            if has_all_ports && !pod.spec.host_network { server_ports(open).collect() } else { PortSet::default() };
        Ports { named: named.into_iter().collect(), reachable }
    }

    /// The ports that a replacement has yet to open.
    pub fn missing_in(&self, replacement: &Pod) -> PortSet {
        let Some(open) = replacement.listening.as_ref() else { return PortSet::default() };

        // Random ports differ in each pod, so as many others stand in for them. Ephemeral ones also come and go.
        let open_count = server_ports(open).count();
        let has_fewer = open_count < self.reachable.iter().count();
        let unnamed = self.reachable.iter().filter(|port| has_fewer && (open_count == 0 || !port.is_ephemeral()));

        self.named.iter().chain(unnamed).filter(|port| open.lacks(*port)).collect()
    }
}

//! Lists the host ports of workloads as sites. Such a site belongs to the workload, so it outlasts each pod.

use crate::backends::{Endpoint, PortChecks, PortFault};
use crate::budget::Budget;
use crate::observations::Observations;
use crate::workloads::Group;
use k8s_openapi::api::core::v1::ContainerPort;
use skiff_health::{Subject, SubjectKind};
use skiff_reconcile::ports::PortTable;
use skiff_reconcile::sites::{Clients, Obstacle, Site, has_address, node_address, with_port};
use skiff_view::Pod;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) struct HostSite<'r, 'o> {
    /// Its name is like `deployment/web:8080`, or `deployment/web:127.0.0.1:8080` on a single address.
    pub subject: Subject,
    pub spec: Site,
    pub group: &'r Group<'o>,
    pub endpoints: Vec<Endpoint<'o>>,
    /// False for a `hostIP` that its pods' nodes do not report, and may or may not have.
    pub is_address_known: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HostPort<'o> {
    number: u16,
    protocol: &'o str,
    /// `None` for all addresses of the node.
    ip: Option<IpAddr>,
}

impl<'o> HostPort<'o> {
    fn of(port: &'o ContainerPort) -> Option<HostPort<'o>> {
        let number = u16::try_from(port.host_port?).ok().filter(|number| *number > 0)?;
        let ip = port.host_ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok()).filter(|ip| !ip.is_unspecified());
        Some(HostPort { number, protocol: port.protocol.as_deref().unwrap_or("TCP"), ip })
    }
}

pub(crate) fn sites<'r, 'o>(
    seen: &Observations,
    groups: &'r [Group<'o>],
    checks: &PortChecks<'_>,
    budget: &mut Budget<'_>,
) -> Vec<HostSite<'r, 'o>> {
    let mut sites = Vec::new();
    let table = LazyCell::new(|| PortTable::established(&seen.view));

    for group in groups {
        let spec = group.template.and_then(|template| template.spec.as_ref());
        let containers = spec.into_iter().flat_map(|spec| &spec.containers);
        let of_template = containers.flat_map(|container| container.ports.iter().flatten());

        let staying = group.pods.iter().copied().filter(|pod| !pod.is_finished() && !pod.is_deleting());
        let ports = of_template.chain(staying.flat_map(|pod| pod.spec.ports())).filter_map(HostPort::of);
        let mut targets: BTreeMap<_, Vec<(&Pod, i32)>> = ports.map(|port| (port, Vec::new())).collect();

        for pod in group.pods.iter().filter(|pod| !pod.is_finished()) {
            for declared in pod.spec.ports() {
                if let Some(targets) = HostPort::of(declared).and_then(|port| targets.get_mut(&port)) {
                    targets.push((pod, declared.container_port));
                }
            }
        }

        for (port, targets) in targets {
            if budget.admit(&group.subject.namespace, targets.len(), targets.len()) {
                let endpoints = targets.into_iter().map(|(pod, target)| endpoint(pod, port, target, checks));
                let mut site = site(seen, group, port, endpoints.collect());
                site.spec.obstacle = site.spec.obstacle.or_else(|| taken_by_service(&table, group, port));
                sites.push(site);
            }
        }
    }
    sites
}

/// A Service of the same namespace usually leads to the same pods.
fn taken_by_service(table: &PortTable<'_>, group: &Group<'_>, port: HostPort<'_>) -> Option<Obstacle> {
    let namespace = group.subject.namespace.as_str();
    let conflict = table.service_at((port.protocol.into(), port.number.into()))?;

    let is_taken = conflict.holder.namespace() != Some(namespace) && !port.ip.is_some_and(|ip| ip.is_loopback());
    is_taken.then(|| Obstacle::of_port(&conflict, namespace, ", which gets its connections"))
}

fn site<'r, 'o>(
    seen: &Observations,
    group: &'r Group<'o>,
    port: HostPort<'_>,
    endpoints: Vec<Endpoint<'o>>,
) -> HostSite<'r, 'o> {
    let suffix = if port.protocol == "TCP" { String::new() } else { format!("/{}", port.protocol.to_lowercase()) };
    let (name, address) = if let Some(ip) = port.ip {
        let address = with_port(&ip.to_string(), port.number);
        (address.clone(), address)
    } else {
        let pods = || endpoints.iter().map(|endpoint| endpoint.pod);
        let best_first = pods().filter(|pod| pod.is_ready() && !pod.is_suspected).chain(pods());
        let host = node_address(&seen.view, best_first.filter_map(|pod| pod.node.as_deref()));
        (port.number.to_string(), with_port(&host, port.number))
    };

    let host_ip = port.ip.filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string());
    let holder = host_ip.as_ref().and_then(|ip| seen.view.nodes.iter().find(|(_, node)| has_address(node, ip)));
    let pod_nodes: BTreeSet<_> = endpoints.iter().filter_map(|endpoint| endpoint.pod.node.as_deref()).collect();
    let without_pod =
        holder.map(|(key, _)| &key.name).filter(|name| !pod_nodes.is_empty() && !pod_nodes.contains(name.as_str()));
    let obstacle = without_pod.map(|name| {
        Obstacle::new(format!(
            "its `hostIP` belongs to the node {name}, which runs none of its pods; add a `nodeSelector`"
        ))
    });

    let name = format!("{}:{name}{suffix}", group.reference());
    let address = address + &suffix;
    HostSite {
        subject: Subject::new(SubjectKind::Site, &group.subject.namespace, &name),
        spec: Site { address, clients: Clients::Outside, resource: "pods".into(), obstacle, ..Site::default() },
        group,
        is_address_known: host_ip.is_none() || holder.is_some(),
        endpoints,
    }
}

fn endpoint<'o>(pod: &'o Pod, port: HostPort<'_>, target: i32, checks: &PortChecks<'_>) -> Endpoint<'o> {
    let mut endpoint = checks.endpoint(pod, port.protocol, target);

    // The only client is the pod's own node, which no policy restricts.
    if port.ip.is_some_and(|ip| ip.is_loopback()) {
        endpoint.denial = None;
        endpoint.fault.take_if(|fault| pod.spec.host_network && matches!(fault, PortFault::LoopbackOnly(_)));
    }
    endpoint
}

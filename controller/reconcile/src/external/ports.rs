//! Allocates the nodes' listening ports among `LoadBalancer` Services, Ingresses and Gateways. Each port has one owner
//! across all nodes: the cluster itself, a `LoadBalancer` Service, or the Ingresses and Gateways together.
//!
//! An owner never loses its port to a later object, and pending Services are served oldest first. A Service gets all
//! its ports or none, and never one that a pod already uses.

use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service};
use skiff_objects::ingress;
use skiff_routing::Socket;
use skiff_types::replicated::{MONITOR_PORT, OSD_PORTS};
use skiff_view::{AddressManager, Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// System ports that no load balancer or Gateway gets. A tenant on one of them could cut off nodes or receive their
/// credentials.
const RESERVED: [(&str, i32, &str); 9] = [
    ("TCP", 22, "SSH on the nodes"),
    ("TCP", 2380, "the servers' store"),
    ("TCP", 6445, "image layer sharing between nodes"),
    ("TCP", 10250, "the kubelet API"),
    ("TCP", 10256, "health checks of the nodes"),
    ("UDP", 4, "node-to-node probes"),
    ("UDP", 4789, "the pod network"),
    ("UDP", 8472, "pod networks"),
    ("UDP", 51830, "the encrypted pod network"),
];
/// Cluster DNS listens on its own address only. That blocks a Gateway's socket for all addresses, but not a load
/// balancer, which needs no socket.
const DNS_PORT: i32 = 53;
/// The NodePort range.
const NODE_PORTS: std::ops::RangeInclusive<i32> = 30000..=32767;

/// Protocol and number.
type Port = (String, i32);

/// A port that has another owner.
#[derive(Clone, Debug, PartialEq)]
pub struct PortConflict {
    pub port: Port,
    pub holder: Holder,
}

/// The owner of a port.
#[derive(Clone, Debug, PartialEq)]
pub enum Holder {
    Cluster(&'static str),
    Service(Key),
    /// The pods of this namespace.
    Pods(String),
}

impl PortConflict {
    /// The message without the holder's name, if the holder is in another namespace than this one.
    pub fn redacted_for(&self, namespace: &str) -> Option<String> {
        let holder = match &self.holder {
            Holder::Service(key) if key.namespace != namespace => "a Service of another namespace",
            Holder::Pods(other) if other != namespace => "pods of another namespace",
            _ => return None,
        };
        Some(PortConflict { port: self.port.clone(), holder: Holder::Cluster(holder) }.to_string())
    }
}

/// A Service and the result of its port allocation.
type Granted<'v> = (&'v Key, &'v Arc<Service>, Result<(), PortConflict>);

/// The result of port allocation.
#[derive(Debug)]
pub struct Grants<'v> {
    /// The Services that nodes are to serve.
    pub services: Vec<Granted<'v>>,
    /// The Ingress ports that Services have taken.
    pub ingresses: Vec<PortConflict>,
}

impl std::fmt::Display for PortConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (protocol, port) = &self.port;
        write!(f, "port {port}/{protocol} of the nodes is taken by ")?;
        match &self.holder {
            Holder::Cluster(name) => f.write_str(name),
            Holder::Service(key) => write!(f, "the Service {key}"),
            Holder::Pods(namespace) => write!(f, "pods of the namespace {namespace}"),
        }
    }
}

/// Whether another load balancer has given the Service its addresses. Skiff's own entries always have ports.
pub fn has_foreign_address(service: &Service) -> bool {
    let is_other = AddressManager::of(&service.metadata) == AddressManager::Other;
    ingress_points(service).iter().any(|point| is_other || point.ports.is_none())
}

/// Whether the nodes serve this Service: it has type `LoadBalancer`, and neither the class nor an address of another
/// controller.
pub fn is_node_load_balancer(view: &View, service: &Service) -> bool {
    if view.disabled.load_balancer || has_foreign_address(service) {
        return false;
    }

    let spec = service.spec.as_ref().filter(|_| service.metadata.deletion_timestamp.is_none());
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

/// The ingress points in a Service's status.
pub fn ingress_points(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default()
}

/// The ports of a Service.
pub fn ports(service: &Service) -> Vec<PortStatus> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let status =
        |protocol: Option<&str>, port| PortStatus { error: None, port, protocol: protocol.unwrap_or("TCP").into() };
    ports.map(|port| status(port.protocol.as_deref(), port.port)).collect()
}

/// Whether a Service's status already grants all its current ports.
pub fn has_its_ports(service: &Service) -> bool {
    let reported = ingress_points(service).first().and_then(|first| first.ports.as_ref());
    let reported: Option<BTreeSet<_>> =
        reported.map(|statuses| statuses.iter().map(|status| (status.port, &status.protocol, &status.error)).collect());
    reported.is_some_and(|reported| {
        ports(service).iter().all(|status| reported.contains(&(status.port, &status.protocol, &status.error)))
    })
}

fn owner(holders: &BTreeMap<Port, Holder>, port: &Port) -> Option<PortConflict> {
    let range = NODE_PORTS.contains(&port.1).then_some(Holder::Cluster("the range of node ports"));
    Some(PortConflict { port: port.clone(), holder: holders.get(port).cloned().or(range)? })
}

/// Allocates all the ports or none.
fn allocate(holders: &mut BTreeMap<Port, Holder>, requested: &[Port], holder: &Holder) -> Result<(), PortConflict> {
    if let Some(conflict) = requested.iter().find_map(|port| owner(holders, port)) {
        return Err(conflict);
    }
    holders.extend(requested.iter().map(|port| (port.clone(), holder.clone())));
    Ok(())
}

/// The cluster's own ports, including the API server's.
fn reserved_ports(view: &View) -> BTreeMap<Port, Holder> {
    let fixed =
        RESERVED.iter().map(|(protocol, port, component)| ((protocol.to_string(), *port), Holder::Cluster(component)));
    let api = view.slices_of(&Key::new("default", "kubernetes")).into_iter().flat_map(|slice| slice.read().ports);
    let api =
        api.flatten().filter_map(|port| Some((("TCP".to_owned(), port.port?), Holder::Cluster("the cluster's API"))));
    let has_storage = !view.storage_machines().is_empty();
    let ceph = OSD_PORTS.chain([MONITOR_PORT]).filter(|_| has_storage);
    let ceph = ceph.map(|port| (("TCP".to_owned(), port.into()), Holder::Cluster("replicated storage")));
    fixed.chain(api).chain(ceph).collect()
}

/// The host ports that pods use. `hostPort` also covers `hostNetwork` pods.
fn ports_of_pods(view: &View) -> impl Iterator<Item = (Port, Holder)> {
    let scheduled = view.pods.iter().filter(|(_, pod)| pod.node.is_some() && !pod.is_finished());
    scheduled.flat_map(|(key, pod)| {
        let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
        let ports = containers.flat_map(|container| &container.ports).filter_map(|port| {
            Some((port.protocol.clone().unwrap_or_else(|| "TCP".into()), port.host_port.filter(|port| *port > 0)?))
        });
        ports.map(move |port| (port, Holder::Pods(key.namespace.clone())))
    })
}

/// The ports on which nodes serve Ingresses, or none if there is no Ingress. Reserved ports are skipped: a node that
/// cannot listen reports that itself.
fn ports_of_ingresses(view: &View) -> Vec<Port> {
    let nodes = view.served_ingresses().next().into_iter().flat_map(|_| view.nodes.values());
    let numbers: BTreeSet<u16> = nodes.flat_map(|node| ingress::ports(node)).collect();
    let ports = numbers.into_iter().map(|port| ("TCP".to_owned(), i32::from(port)));
    let reserved = reserved_ports(view);
    ports.filter(|port| owner(&reserved, port).is_none()).collect()
}

fn grant<'v>(holders: &mut BTreeMap<Port, Holder>, (key, service): (&'v Key, &'v Arc<Service>)) -> Granted<'v> {
    // The API server has already allocated the Service's node ports to it alone.
    let entries = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let node_ports: BTreeSet<_> = entries.filter_map(|entry| entry.node_port).collect();
    let is_own =
        |port: &Port| NODE_PORTS.contains(&port.1) && node_ports.contains(&port.1) && !holders.contains_key(port);

    let all = ports(service).into_iter().map(|port| (port.protocol, port.port));
    let requested: Vec<Port> = all.filter(|port| !is_own(port)).collect();
    (key, service, allocate(holders, &requested, &Holder::Service(key.clone())))
}

/// Returns a lookup of the owner that prevents Gateways from using a port.
pub fn gateway_conflicts(view: &View) -> impl Fn(Socket) -> Option<PortConflict> {
    let mut holders = reserved_ports(view);
    holders.extend(["TCP", "UDP"].map(|protocol| ((protocol.into(), DNS_PORT), Holder::Cluster("the nodes' DNS"))));
    for (key, service) in view.services.iter().filter(|(_, service)| is_node_load_balancer(view, service)) {
        let reported = ingress_points(service).first().into_iter().flat_map(|point| point.ports.iter().flatten());
        holders.extend(reported.map(|status| ((status.protocol.clone(), status.port), Holder::Service(key.clone()))));
    }
    move |socket| owner(&holders, &(socket.protocol().into(), socket.port.into()))
}

/// Computes port ownership from the view and the ports of `gateways`.
pub fn grants(view: &View, gateways: BTreeSet<Socket>) -> Grants<'_> {
    let mut holders = reserved_ports(view);
    let mut services: Vec<_> =
        view.services.iter().filter(|(_, service)| is_node_load_balancer(view, service)).collect();
    let created = |service: &Service| service.metadata.creation_timestamp.as_ref().map(|time| time.0);
    services.sort_by_cached_key(|(key, service)| (!has_its_ports(service), created(service), (*key).clone()));

    let pending = services.split_off(services.partition_point(|(_, service)| has_its_ports(service)));
    let mut granted: Vec<_> = services.into_iter().map(|service| grant(&mut holders, service)).collect();

    // Ingresses rank after Services that already have their ports, and before pending ones.
    let ingresses = ports_of_ingresses(view).into_iter();
    let ingresses = ingresses
        .filter_map(|port| allocate(&mut holders, &[port], &Holder::Cluster("the cluster's Ingresses")).err())
        .collect();

    if !pending.is_empty() {
        let gateways = gateways
            .into_iter()
            .map(|socket| ((socket.protocol().into(), socket.port.into()), Holder::Cluster("a Gateway")));
        for (port, holder) in gateways.chain(ports_of_pods(view)) {
            holders.entry(port).or_insert(holder);
        }
    }
    granted.extend(pending.into_iter().map(|service| grant(&mut holders, service)));

    Grants { services: granted, ingresses }
}

//! Who has which port of the nodes. Each port has one owner on all nodes: the cluster itself, a Service of the type `LoadBalancer`, or the Ingresses and Gateways together.
//!
//! Who has a port keeps it, whatever is made later; of those that wait the oldest comes first. A Service gets all its ports or none, and none that a pod has already.

use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service};
use skiff_api::ingress;
use skiff_routing::Socket;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The nodes' own ports, which no load balancer and no Gateway gets. A tenant there would cut nodes off or receive their credentials.
const RESERVED: [(&str, i32, &str); 8] = [
    ("TCP", 22, "the nodes' own logins"),
    ("TCP", 2380, "the servers' store"),
    ("TCP", 6445, "the layers that nodes give each other"),
    ("TCP", 10250, "the kubelet API"),
    ("UDP", 4, "the nodes' probes of each other"),
    ("UDP", 4789, "the pod network"),
    ("UDP", 8472, "pod networks"),
    ("UDP", 51830, "the encrypted pod network"),
];
/// Cluster DNS listens on its own address only. That blocks a Gateway's socket for all addresses, but not a load balancer, which needs no socket.
const DNS_PORT: i32 = 53;
/// Where node ports are.
const NODE_PORTS: std::ops::RangeInclusive<i32> = 30000..=32767;

/// Protocol and number.
type Port = (String, i32);

/// A port that somebody else has.
#[derive(Clone, Debug, PartialEq)]
pub struct Taken {
    pub port: Port,
    pub by: String,
}

/// A Service, and whether it has its ports.
type Granted<'v> = (&'v Key, &'v Arc<Service>, Result<(), Taken>);

/// Who has its ports.
#[derive(Debug)]
pub struct Grants<'v> {
    /// The Services that nodes are to serve.
    pub services: Vec<Granted<'v>>,
    /// The nodes' Ingress ports that Services have.
    pub ingresses: Vec<Taken>,
}

impl std::fmt::Display for Taken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (protocol, port) = &self.port;
        write!(f, "port {port}/{protocol} of the nodes is taken by {}", self.by)
    }
}

/// Whether a Service is for its nodes to serve: of the type `LoadBalancer`, and of no class, which would be somebody else's.
pub fn is_balanced(service: &Service) -> bool {
    let spec = service.spec.as_ref().filter(|_| service.metadata.deletion_timestamp.is_none());
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

/// Where a Service is reached, as its status says.
pub fn given(service: &Service) -> &[LoadBalancerIngress] {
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

/// Whether a Service was given the ports that it has now.
pub fn has_its_ports(service: &Service) -> bool {
    let has = given(service).first().and_then(|first| first.ports.as_ref());
    let has: Option<BTreeSet<_>> = has.map(|all| all.iter().map(|one| (one.port, &one.protocol, &one.error)).collect());
    has.is_some_and(|has| ports(service).iter().all(|one| has.contains(&(one.port, &one.protocol, &one.error))))
}

fn owner(all: &BTreeMap<Port, String>, port: &Port) -> Option<Taken> {
    let by = all.get(port).map(String::as_str).or(NODE_PORTS.contains(&port.1).then_some("the range of node ports"))?;
    Some(Taken { port: port.clone(), by: by.into() })
}

/// Takes ports, all or none.
fn take(all: &mut BTreeMap<Port, String>, wanted: &[Port], by: &str) -> Result<(), Taken> {
    if let Some(taken) = wanted.iter().find_map(|port| owner(all, port)) {
        return Err(taken);
    }
    all.extend(wanted.iter().map(|port| (port.clone(), by.to_owned())));
    Ok(())
}

/// Ports that are the cluster's own, those of its API among them.
fn reserved(view: &View) -> BTreeMap<Port, String> {
    let fixed = RESERVED.iter().map(|(protocol, port, by)| ((protocol.to_string(), *port), by.to_string()));
    let api = view.slices_of(&Key::new("default", "kubernetes")).into_iter().flat_map(|slice| slice.read().ports);
    let api = api.flatten().filter_map(|port| Some((("TCP".to_owned(), port.port?), "the cluster's API".to_owned())));
    fixed.chain(api).collect()
}

/// The ports of nodes that pods have: by `hostPort`, which says also what one in its node's network listens on.
fn ports_of_pods(view: &View) -> impl Iterator<Item = (Port, String)> {
    let placed = view.pods.iter().filter(|(_, pod)| pod.node.is_some() && !pod.is_finished());
    placed.flat_map(|(key, pod)| {
        let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
        let ports = containers.flat_map(|container| &container.ports).filter_map(|port| {
            Some((port.protocol.clone().unwrap_or_else(|| "TCP".into()), port.host_port.filter(|port| *port > 0)?))
        });
        ports.map(move |port| (port, format!("pods of the namespace {}", key.namespace)))
    })
}

/// The ports on which nodes serve Ingresses; none while there is no Ingress. A node whose port is the cluster's own reports that itself, if it cannot listen.
fn ports_of_ingresses(view: &View) -> Vec<Port> {
    let nodes = view.served_ingresses().next().into_iter().flat_map(|_| view.nodes.values());
    let numbers: BTreeSet<u16> = nodes.flat_map(|node| ingress::ports(node)).collect();
    let (all, reserved) = (numbers.into_iter().map(|port| ("TCP".to_owned(), i32::from(port))), reserved(view));
    all.filter(|port| owner(&reserved, port).is_none()).collect()
}

fn grant<'v>(all: &mut BTreeMap<Port, String>, (key, service): (&'v Key, &'v Arc<Service>)) -> Granted<'v> {
    let wanted: Vec<Port> = ports(service).into_iter().map(|port| (port.protocol, port.port)).collect();
    (key, service, take(all, &wanted, &format!("the Service {key}")))
}

/// Says of a port who keeps Gateways from having it.
pub fn withheld(view: &View) -> impl Fn(Socket) -> Option<Taken> {
    let mut all = reserved(view);
    all.extend(["TCP", "UDP"].map(|protocol| ((protocol.into(), DNS_PORT), "the nodes' DNS".into())));
    for (key, service) in view.services.iter().filter(|(_, service)| is_balanced(service)) {
        let had = given(service).first().into_iter().flat_map(|place| place.ports.iter().flatten());
        all.extend(had.map(|one| ((one.protocol.clone(), one.port), format!("the Service {key}"))));
    }
    move |one| owner(&all, &(one.protocol().into(), one.port.into()))
}

/// Who has which port, as the view shows it, beside those that `gateways` have.
pub fn grants(view: &View, gateways: BTreeSet<Socket>) -> Grants<'_> {
    let mut all = reserved(view);
    let mut services: Vec<_> = view.services.iter().filter(|(_, service)| is_balanced(service)).collect();
    let made = |service: &Service| service.metadata.creation_timestamp.as_ref().map(|at| at.0);
    services.sort_by_cached_key(|(key, service)| (!has_its_ports(service), made(service), (*key).clone()));
    let waiting = services.split_off(services.partition_point(|(_, service)| has_its_ports(service)));
    let mut granted: Vec<_> = services.into_iter().map(|service| grant(&mut all, service)).collect();
    // The Ingresses come after those Services that have their ports, and before those that want some.
    let ingresses = ports_of_ingresses(view).into_iter();
    let ingresses = ingresses.filter_map(|port| take(&mut all, &[port], "the cluster's Ingresses").err()).collect();
    if !waiting.is_empty() {
        let gateways = gateways.into_iter().map(|one| ((one.protocol().into(), one.port.into()), "a Gateway".into()));
        for (port, by) in gateways.chain(ports_of_pods(view)) {
            all.entry(port).or_insert(by);
        }
    }
    granted.extend(waiting.into_iter().map(|service| grant(&mut all, service)));
    Grants { services: granted, ingresses }
}

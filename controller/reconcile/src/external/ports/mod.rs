//! The table of the nodes' ports. Each port and protocol has one owner across all nodes, and the first of these that
//! wants it:
//!
//! 1. Skiff itself, and SSH.
//! 2. The `LoadBalancer` Service whose status grants it, so that an owner never loses a port to a later object.
//! 3. The Ingresses and Gateways together, which divide it by host ([`super::claims`]).
//! 4. Pods with that host port.
//! 5. The oldest Service that waits for it.
//!
//! The controllers write the result into statuses, from which the nodes derive their rules. Admission and deploys ask
//! about ports that no object has yet, and add the nodes' own programs ([`requests`]).

mod holder;
pub mod requests;
mod services;

pub use holder::{Holder, Port, PortConflict};
pub(super) use services::{
    entries, has_foreign_address, has_its_ports, ingress_points, is_node_load_balancer, on_loopback, port_of,
};

use k8s_openapi::api::core::v1::{Node, Service, ServicePort};
use skiff_objects::ingress;
use skiff_routing::Socket;
use skiff_routing::ports::{NODE_PORTS, OF_SKIFF, SPLITS_PORTS};
use skiff_storage::replicated::{MONITOR_PORT, OSD_PORTS};
use skiff_view::{Key, View};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const SSH: (&str, u16, &str) = ("TCP", 22, "SSH on the nodes");
/// Cluster DNS listens on its own address only. That blocks a Gateway's socket for all addresses, but not a load
/// balancer, which needs no socket.
const DNS_PORT: u16 = 53;

pub struct PortTable<'v> {
    view: &'v View,
    holders: BTreeMap<Port, Holder>,
    /// Only some questions need it, and it costs a pass over all pods.
    host_ports: OnceCell<BTreeMap<Port, Vec<HostPort<'v>>>>,
    /// The Services that the nodes are to serve, in the order of their precedence.
    pub(super) grants: Vec<Grant<'v>>,
    /// The Ingress ports that Services have taken.
    pub(super) ingresses: Vec<PortConflict>,
}

pub(super) struct Grant<'v> {
    pub key: &'v Key,
    pub service: &'v Service,
    /// The ports that it does not get, each with the cause.
    pub withheld: BTreeMap<Port, PortConflict>,
}

impl Grant<'_> {
    pub fn has_any_port(&self) -> bool {
        self.withheld.len() < entries(self.service).len()
    }
}

struct HostPort<'v> {
    namespace: &'v str,
    node: &'v str,
    /// Whether the node forwards outside connections to the pod, ahead of any listener.
    is_forwarded: bool,
}

/// A host port that takes the connections for a port of the proxy.
pub(super) struct Capture<'v> {
    pub conflict: PortConflict,
    pub nodes: BTreeSet<&'v str>,
}

impl<'v> PortTable<'v> {
    pub(super) fn new(view: &'v View, of_gateways: BTreeSet<Socket>) -> PortTable<'v> {
        let mut table = PortTable::established(view);
        for socket in of_gateways {
            table.holders.entry(port_of_socket(socket)).or_insert(Holder::Gateways);
        }

        let splits_ports = all_nodes_split_ports(view);
        let mut grants = std::mem::take(&mut table.grants);
        for grant in &mut grants {
            table.grant_awaited_ports(grant, splits_ports);
        }
        PortTable { grants, ..table }
    }

    /// The owners that rank before Gateways, which can therefore be evaluated against it.
    pub fn established(view: &'v View) -> PortTable<'v> {
        let holders = system_ports(view);
        let mut table =
            PortTable { view, holders, host_ports: OnceCell::new(), grants: Vec::new(), ingresses: Vec::new() };

        let mut services: Vec<_> =
            view.services.iter().filter(|(_, service)| is_node_load_balancer(view, service)).collect();
        let created = |service: &Service| service.metadata.creation_timestamp.as_ref().map(|time| time.0);
        services.sort_by_cached_key(|(key, service)| (!has_its_ports(service), created(service), (*key).clone()));

        for (key, service) in services {
            let held = services::held(service);
            for port in entries(service).iter().map(port_of).filter(|port| held.contains(port)) {
                if !is_node_port(&port) {
                    table.holders.entry(port).or_insert_with(|| Holder::Service(key.clone()));
                }
            }
            table.grants.push(Grant { key, service, withheld: BTreeMap::new() });
        }

        // A node that cannot listen on one of Skiff's own ports reports that itself.
        for port in ports_of_ingresses(view) {
            match table.reserving(&port) {
                None => drop(table.holders.insert(port, Holder::Ingresses)),
                Some(holder @ Holder::Service(_)) => table.ingresses.push(PortConflict { port, holder }),
                Some(_) => {}
            }
        }
        table
    }

    fn grant_awaited_ports(&mut self, grant: &mut Grant<'v>, splits_ports: bool) {
        let own = Holder::Service(grant.key.clone());
        // The API server has already allocated the Service's node ports to it alone.
        let node_ports: BTreeSet<_> = entries(grant.service).iter().filter_map(|entry| entry.node_port).collect();

        let mut free = Vec::new();
        for port in entries(grant.service).iter().map(port_of) {
            match self.holder(&port) {
                None => free.push(port),
                Some(Holder::NodePorts) if node_ports.contains(&port.1) => {}
                Some(holder) if holder == own => {}
                Some(holder) => drop(grant.withheld.insert(port.clone(), PortConflict { port, holder })),
            }
        }

        // COMPAT(0.5): those agents would serve the taken port on their loopback as soon as the Service has any port.
        match grant.withheld.values().next().cloned() {
            Some(conflict) if !splits_ports => {
                grant.withheld.extend(free.into_iter().map(|port| (port, conflict.clone())));
            }
            _ => self.holders.extend(free.into_iter().map(|port| (port, own.clone()))),
        }
    }

    /// The owner of a port on all nodes, which no pod is.
    fn reserving(&self, port: &Port) -> Option<Holder> {
        self.holders.get(port).cloned().or(is_node_port(port).then_some(Holder::NodePorts))
    }

    pub fn holder(&self, port: &Port) -> Option<Holder> {
        self.reserving(port).or_else(|| Some(Holder::Pods(self.host_ports().get(port)?.first()?.namespace.into())))
    }

    /// The Service that gets the connections to this port of the nodes' addresses, ahead of any host port.
    pub fn service_at(&self, port: Port) -> Option<PortConflict> {
        let has_it = |entry: &ServicePort| entry.node_port == Some(port.1) && port_of(entry).0 == port.0;
        let holder = match self.reserving(&port)? {
            Holder::NodePorts => {
                let (key, _) = self.view.services.iter().find(|(_, service)| entries(service).iter().any(has_it))?;
                Holder::Service(key.clone())
            }
            holder @ Holder::Service(_) => holder,
            _ => return None,
        };
        Some(PortConflict { port, holder })
    }

    /// The owner that keeps Gateways from a port.
    pub(super) fn gateway_conflict(&self, socket: Socket) -> Option<PortConflict> {
        let port = port_of_socket(socket);
        let dns = (socket.port == DNS_PORT).then_some(Holder::System("the nodes' DNS"));
        let holder = self.reserving(&port).filter(|holder| *holder != Holder::Ingresses).or(dns)?;
        Some(PortConflict { port, holder })
    }

    /// Kubernetes lets a pod take any host port. Returns the pods outside `namespace` that do so on one of `nodes`.
    pub(super) fn capture(&self, socket: Socket, namespace: &str, nodes: &BTreeSet<&str>) -> Option<Capture<'v>> {
        let port = port_of_socket(socket);
        let is_capture =
            |pod: &&HostPort<'_>| pod.is_forwarded && pod.namespace != namespace && nodes.contains(pod.node);
        let pods = self.host_ports().get(&port)?.iter().filter(is_capture);

        let holder = Holder::Pods(pods.clone().next()?.namespace.into());
        Some(Capture { conflict: PortConflict { port, holder }, nodes: pods.map(|pod| pod.node).collect() })
    }

    fn host_ports(&self) -> &BTreeMap<Port, Vec<HostPort<'v>>> {
        self.host_ports.get_or_init(|| host_ports(self.view))
    }
}

fn port_of_socket(socket: Socket) -> Port {
    (socket.protocol().into(), socket.port.into())
}

fn is_node_port((_, number): &Port) -> bool {
    u16::try_from(*number).is_ok_and(|number| NODE_PORTS.contains(&number))
}

/// COMPAT(0.5): whether every agent that has registered is newer than that.
pub(super) fn all_nodes_split_ports(view: &View) -> bool {
    let is_older = |node: &Node| {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        let version = info.map(|info| &info.container_runtime_version).filter(|text| text.starts_with("skiff://"));
        version.is_some() && node.metadata.annotations.as_ref().and_then(|all| all.get(SPLITS_PORTS)) != version
    };
    !view.nodes.values().any(|node| is_older(node))
}

/// A tenant on one of these ports could cut off nodes or receive their credentials.
fn system_ports(view: &View) -> BTreeMap<Port, Holder> {
    let fixed = OF_SKIFF.into_iter().chain([SSH]).map(|(protocol, port, purpose)| (protocol, port.into(), purpose));

    let api = view.slices_of(&Key::new("default", "kubernetes")).into_iter().flat_map(|slice| slice.read().ports);
    let api = api.flatten().filter_map(|port| Some(("TCP", port.port?, "the cluster's API")));

    let has_storage = !view.storage_machines().is_empty();
    let ceph = OSD_PORTS.chain([MONITOR_PORT]).filter(|_| has_storage);
    let ceph = ceph.map(|port| ("TCP", port.into(), "replicated storage"));

    let all = fixed.chain(api).chain(ceph);
    all.map(|(protocol, port, purpose)| ((protocol.to_owned(), port), Holder::System(purpose))).collect()
}

/// `hostPort` also covers `hostNetwork` pods.
fn host_ports(view: &View) -> BTreeMap<Port, Vec<HostPort<'_>>> {
    let mut by_port = BTreeMap::<_, Vec<_>>::new();
    for (key, pod) in view.pods.iter().filter(|(_, pod)| !pod.is_finished()) {
        let Some(node) = pod.node.as_deref() else { continue };

        for entry in pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports)
        {
            let Some(number) = entry.host_port.filter(|number| *number > 0) else { continue };
            let is_local = entry.host_ip.as_ref().is_some_and(|ip| ip.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()));
            let is_forwarded = pod.ip.is_some() && !pod.spec.host_network && !is_local;

            let port = (entry.protocol.as_deref().unwrap_or("TCP").to_owned(), number);
            by_port.entry(port).or_default().push(HostPort { namespace: &key.namespace, node, is_forwarded });
        }
    }
    by_port
}

/// The ports on which nodes serve Ingresses, or none if there is no Ingress.
fn ports_of_ingresses(view: &View) -> BTreeSet<Port> {
    let nodes = view.served_ingresses().next().into_iter().flat_map(|_| view.nodes.values());
    nodes.flat_map(|node| ingress::ports(node)).map(|port| ("TCP".to_owned(), i32::from(port))).collect()
}

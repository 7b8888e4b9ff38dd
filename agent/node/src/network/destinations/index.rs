//! Finds the pods that a connection from this node could reach: directly, through a Service or through a host port.

use crate::network::isolation_facts::{CachedFact, Policy};
use crate::tables::Tables;
use k8s_openapi::api::core::v1::{Node, Service, ServicePort};
use skiff_network::{Cidr, rules};
use skiff_objects::network_policy::Labels;
use skiff_pods::Key;
use skiff_routing::isolation::{Fact, Pod};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// An address at which a connection may end.
pub struct Arrival<'a> {
    pub at: SocketAddr,
    /// The Service that has it as an endpoint.
    pub service: Option<&'a Key>,
    /// It is behind a port that is meant for clients outside the cluster.
    pub is_published: bool,
}

#[derive(Default)]
pub struct Index {
    tables: Tables,
    node: String,
    labels: HashMap<String, Labels>,
    policies: HashMap<String, Vec<Arc<CachedFact>>>,
    pods: HashMap<IpAddr, Vec<Key>>,
    host_ports: HashMap<u16, Vec<Key>>,
    /// By each of their addresses, and by each of their node ports.
    services: HashMap<IpAddr, Vec<Key>>,
    node_ports: HashMap<i32, Vec<Key>>,
    nodes: HashMap<IpAddr, String>,
    /// This node's addresses, and an address from each of its pod ranges.
    pub own_addresses: Vec<IpAddr>,
    pub own_pod_addresses: Vec<IpAddr>,
}

impl Index {
    /// `interfaces` lists the addresses of this machine.
    pub fn new(tables: &Tables, node: &str, interfaces: &[IpAddr]) -> Index {
        let mut index = Index { tables: tables.clone(), node: node.into(), ..Index::default() };
        for (key, cached) in tables.isolation.keys().zip(tables.isolation.values()) {
            index.add_fact(key, cached);
        }

        let mut ranges = Vec::new();
        for ((_, name), other) in tables.nodes.keys().zip(tables.nodes.values()) {
            index.nodes.extend(node_addresses(other).map(|address| (address, name.clone())));
            ranges.extend(pod_ranges(other));
            if name == node {
                index.own_addresses.extend(node_addresses(other));
                index.own_pod_addresses.extend(pod_ranges(other).map(|range| range.last()));
            }
        }
        index.nodes.extend(interfaces.iter().map(|address| (*address, node.to_owned())));

        for (key, service) in tables.desired.services.keys().zip(tables.desired.services.values()) {
            index.add_service(key, service, &ranges);
        }
        index
    }

    fn add_fact(&mut self, key: &Key, cached: &Arc<CachedFact>) {
        match &cached.fact {
            Fact::Namespace(labels) => {
                self.labels.insert(key.0.clone(), labels.clone());
            }
            Fact::Policy(_) => self.policies.entry(key.0.clone()).or_default().push(cached.clone()),
            Fact::Pod(pod) => {
                for address in &pod.addresses {
                    self.pods.entry(*address).or_default().push(key.clone());
                }
                for port in pod.ports.iter().filter_map(|port| port.host_port) {
                    self.host_ports.entry(port).or_default().push(key.clone());
                }
            }
        }
    }

    fn add_service(&mut self, key: &Key, service: &Service, pod_ranges: &[Cidr]) {
        let balancers = service.status.iter().flat_map(|status| &status.load_balancer);
        let assigned = balancers.flat_map(|balancer| balancer.ingress.iter().flatten()).flat_map(|entry| &entry.ip);

        // Nodes do not serve other external IPs, so these must not block another tenant's requests either.
        let external = parse_addresses(service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten()));
        let external = external.filter(|address| {
            !self.nodes.contains_key(address) && !pod_ranges.iter().any(|range| range.contains(*address))
        });

        for address in cluster_ips(service).chain(parse_addresses(assigned)).chain(external) {
            self.services.entry(address).or_default().push(key.clone());
        }
        for port in ports(service).filter_map(|port| port.node_port) {
            self.node_ports.entry(port).or_default().push(key.clone());
        }
    }

    /// A namespace with its labels.
    pub fn namespace<'a>(&'a self, name: &'a str) -> (&'a str, &'a Labels) {
        (name, self.labels.get(name).unwrap_or(const { &Labels::new() }))
    }

    pub fn policies<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Policy> {
        self.policies.get(namespace).into_iter().flatten().filter_map(|cached| cached.policy(namespace))
    }

    /// The known pods with an address, and their namespaces. There are several only while a status is outdated.
    pub fn pods_at(&self, address: IpAddr) -> impl Iterator<Item = (&str, &Pod)> {
        self.pods.get(&address).into_iter().flatten().filter_map(|key| Some((key.0.as_str(), self.pod(key)?)))
    }

    fn pod(&self, key: &Key) -> Option<&Pod> {
        if let Fact::Pod(pod) = &self.tables.isolation.get(key)?.fact { Some(pod) } else { None }
    }

    /// The addresses that the nodes translate `to` into. Empty if they leave it as it is.
    pub fn translations(&self, to: SocketAddr, protocol: &str) -> Vec<Arrival<'_>> {
        let number = i32::from(to.port());
        let mut arrivals = Vec::new();
        for key in self.services.get(&to.ip()).into_iter().flatten() {
            arrivals.extend(self.endpoints(key, to.ip(), protocol, |port| port.port == number));
        }

        let node = if to.ip().is_loopback() { Some(&self.node) } else { self.nodes.get(&to.ip()) };
        let Some(node) = node else { return arrivals };
        for key in self.node_ports.get(&number).into_iter().flatten() {
            arrivals.extend(self.endpoints(key, to.ip(), protocol, |port| port.node_port == Some(number)));
        }

        let pods = self.host_ports.get(&to.port()).into_iter().flatten().filter_map(|key| self.pod(key));
        for pod in pods.filter(|pod| pod.node == *node) {
            let port = pod.ports.iter().find(|port| port.host_port == Some(to.port()) && port.protocol == protocol);
            let at = pod.addresses.first().zip(port).map(|(address, port)| SocketAddr::new(*address, port.number));
            arrivals.extend(at.map(|at| Arrival { at, service: None, is_published: true }));
        }
        arrivals
    }

    fn endpoints<'a>(
        &self,
        key: &'a Key,
        dialled: IpAddr,
        protocol: &str,
        is_meant: impl Fn(&ServicePort) -> bool,
    ) -> Vec<Arrival<'a>> {
        let Some(service) = self.tables.desired.services.get(key) else { return Vec::new() };
        let is_published = !cluster_ips(service).any(|address| address == dialled);
        let port = ports(service).find(|port| is_meant(port) && port.protocol.as_deref().unwrap_or("TCP") == protocol);
        let Some(port) = port else { return Vec::new() };

        // Slice by slice, because the kernel's choice among them depends on the IP family and the traffic policy.
        let slices = self.tables.slices_of(key);
        let endpoints = slices.chunks(1).flat_map(|slice| rules::endpoints(port, slice));
        endpoints
            .map(|endpoint| Arrival { at: (endpoint.ip, endpoint.port).into(), service: Some(key), is_published })
            .collect()
    }
}

fn parse_addresses<'a>(texts: impl Iterator<Item = &'a String>) -> impl Iterator<Item = IpAddr> {
    texts.flat_map(|text| text.parse())
}

fn cluster_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    parse_addresses(
        service.spec.iter().flat_map(|spec| spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten().skip(1))),
    )
}

fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

fn node_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    parse_addresses(node.status.iter().flat_map(|status| status.addresses.iter().flatten()).map(|entry| &entry.address))
}

fn pod_ranges(node: &Node) -> impl Iterator<Item = Cidr> {
    let texts = node.spec.iter().flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten().skip(1)));
    texts.flat_map(|text| text.parse())
}

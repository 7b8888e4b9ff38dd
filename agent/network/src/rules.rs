//! Derives a node's Service forwarding rules from Services and EndpointSlices.
//!
//! Endpoint selection follows the Kubernetes reference, "Virtual IPs and Service Proxies": ready endpoints, or else
//! terminating ones that are still serving. A `Local` traffic policy uses only this node's endpoints, and drops traffic
//! if there are none. Neither policy applies when a pod or the node itself connects to an external address.

use crate::all_ports::{self, Translation, Translations};
use crate::config::{HostPort, Protocol};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServicePort as SpecPort};
use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_netlink::Cidr;
use skiff_netlink::nft::Family;
use skiff_routing::service_limits::{ENDPOINT_ENTRIES_MAX, PORTS_MAX, endpoints_per_port, fits};
use skiff_types::keys::LOOPBACK_CONDITION;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Maximum endpoints times ports for stateful session affinity. Each pair needs a kernel set on every node.
const AFFINITY_SETS_MAX: usize = 256;
/// A Service or an EndpointSlice with one of these labels gets no rules. Source: Kubernetes documentation, "Well-Known
/// Labels".
const NOT_PROXIED: [&str; 2] = ["service.kubernetes.io/service-proxy-name", "service.kubernetes.io/headless"];

/// Identifies one port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PortKey {
    pub namespace: String,
    pub service: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// A backend address and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub port: u16,
}

/// This node's forwarding rules for one Service port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServicePort {
    pub cluster_ips: Vec<IpAddr>,
    /// The Service's `externalIPs`.
    pub external_ips: Vec<IpAddr>,
    /// Load balancer addresses, subject to `allowed`.
    pub balancer_ips: Vec<IpAddr>,
    /// The addresses that [`LOOPBACK_CONDITION`] grants.
    pub loopback_ips: Vec<IpAddr>,
    /// The `loadBalancerSourceRanges`. `None` allows all sources.
    pub allowed: Option<Vec<Cidr>>,
    pub node_port: Option<u16>,
    /// The `sessionAffinity: ClientIP` timeout in seconds. With 0, clients are hashed, so affinity lasts while the
    /// endpoints are unchanged.
    pub sticky: Option<u32>,
    /// For connections to a cluster IP.
    pub inside: EndpointSet,
    /// For connections to a node port or an external IP.
    pub outside: EndpointSet,
    /// The endpoints of all nodes, if both traffic policies are `Local`.
    pub cluster_wide: Option<EndpointSet>,
    /// Preserves the client address by sending external traffic only to local endpoints (`externalTrafficPolicy:
    /// Local`).
    pub preserve_client_ip: bool,
}

impl ServicePort {
    /// Filters the port to one IP family. `None` if the Service has no cluster IP in it.
    pub(crate) fn of_family(&self, family: Family) -> Option<ServicePort> {
        let mut port = self.clone();
        for ips in [&mut port.cluster_ips, &mut port.external_ips, &mut port.balancer_ips] {
            ips.retain(|ip| family.has(*ip));
        }
        for endpoint_set in [&mut port.inside, &mut port.outside].into_iter().chain(&mut port.cluster_wide) {
            endpoint_set.endpoints.retain(|endpoint| family.has(endpoint.ip));
        }

        // A list with no range in this family denies the entire family.
        if let Some(ranges) = &mut port.allowed {
            ranges.retain(|range| family.has(range.base()));
        }

        (!port.cluster_ips.is_empty()).then_some(port)
    }
}

/// The node that the rules are for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalNode {
    pub node: String,
    pub zone: Option<String>,
}

impl LocalNode {
    /// A node without a zone.
    pub fn node(name: &str) -> LocalNode {
        LocalNode { node: name.to_owned(), zone: None }
    }
}

/// The endpoints to balance over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EndpointSet {
    pub endpoints: Vec<Endpoint>,
    /// With no endpoints, drop instead of reject, because other nodes have some.
    pub has_remote_endpoints: bool,
}

impl EndpointSet {
    /// Limits the endpoints per family, starting from an offset.
    fn limited(self, max_endpoints: usize, offset: usize) -> EndpointSet {
        let (ipv4, ipv6): (Vec<_>, Vec<_>) = self.endpoints.into_iter().partition(|endpoint| endpoint.ip.is_ipv4());
        let endpoints = [ipv4, ipv6].into_iter().flat_map(|mut endpoints| {
            if endpoints.len() > max_endpoints {
                let first = offset % endpoints.len();
                endpoints.rotate_left(first);
            }
            endpoints.into_iter().take(max_endpoints)
        });
        EndpointSet { endpoints: endpoints.collect(), has_remote_endpoints: self.has_remote_endpoints }
    }
}

/// This node's rules for all Service ports. Clones share unchanged data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceState {
    ports: OrdMap<PortKey, Arc<ServicePort>>,
    /// The ports with `loopback_ips`.
    on_loopback: OrdSet<PortKey>,
    pub all_ports: Translations,
}

/// Addresses that a Service may not claim as external IPs. Otherwise any Service author could intercept traffic
/// (CVE-2020-8554).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProtectedAddresses {
    /// The pod and Service CIDRs, which include cluster DNS.
    pub ranges: Vec<Cidr>,
    /// The nodes and the servers.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses of other nodes, which handle load balancer traffic sent to them.
    pub others: BTreeSet<IpAddr>,
    /// The addresses in the status of load balancers, and the namespaces that they are assigned to.
    pub assigned: BTreeMap<IpAddr, BTreeSet<String>>,
}

impl ProtectedAddresses {
    /// Whether an external address may be forwarded on this node. `by_status` means that a load balancer controller
    /// assigned it, which also permits this node's own address.
    fn permits(&self, ip: IpAddr, by_status: bool) -> bool {
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let is_special = ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || ip == IpAddr::from([255; 4])
            || is_link_local;
        let node_addresses = if by_status { &self.others } else { &self.addresses };
        !is_special && !self.ranges.iter().any(|range| range.contains(ip)) && !node_addresses.contains(&ip)
    }
}

impl ServiceState {
    /// Replaces a Service's rules with the result of [`ports`]. An empty list removes the Service.
    pub fn set(&mut self, namespace: &str, service: &str, ports: Vec<(PortKey, ServicePort)>) {
        let first =
            PortKey { namespace: namespace.to_owned(), service: service.to_owned(), protocol: Protocol::Tcp, port: 0 };
        let existing = self.ports.range(first..).map(|(key, _)| key);
        let existing: Vec<_> =
            existing.take_while(|key| key.namespace == namespace && key.service == service).cloned().collect();

        let retained: BTreeSet<_> = ports.iter().map(|(key, _)| key).collect();
        for removed in existing.iter().filter(|key| !retained.contains(key)) {
            self.ports.remove(removed);
            self.on_loopback.remove(removed);
        }

        for (key, port) in ports {
            self.insert(key, port);
        }
    }

    pub fn insert(&mut self, key: PortKey, port: ServicePort) {
        if self.ports.get(&key).is_none_or(|existing| **existing != port) {
            if port.loopback_ips.is_empty() {
                self.on_loopback.remove(&key);
            } else {
                self.on_loopback.insert(key.clone());
            }
            self.ports.insert(key, Arc::new(port));
        }
    }

    /// The ports on the loopback, each with the address of its first endpoint.
    pub(crate) fn loopback_ports(&self, family: Family) -> Vec<(IpAddr, HostPort)> {
        let mut ports = Vec::new();
        for key in &self.on_loopback {
            let port = &self.ports[key];
            let Some(endpoint) = port.inside.endpoints.iter().find(|endpoint| family.has(endpoint.ip)) else {
                continue;
            };
            for ip in port.loopback_ips.iter().filter(|ip| family.has(**ip)) {
                let port = HostPort {
                    host_ip: Some(*ip),
                    host_port: key.port,
                    container_port: endpoint.port,
                    protocol: key.protocol,
                };
                ports.push((endpoint.ip, port));
            }
        }
        ports
    }

    /// The ports that outside clients can connect to.
    pub(crate) fn published_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.ports.iter().flat_map(|(key, port)| {
            let has_address = !port.external_ips.is_empty() || !port.balancer_ips.is_empty();
            has_address.then_some(key.port).into_iter().chain(port.node_port).map(|number| (key.protocol, number))
        })
    }

    /// The node ports of the load balancers that use one of these addresses, each with the Service's own port.
    pub(crate) fn node_ports_beside(&self, node_ips: &[IpAddr]) -> BTreeMap<u16, u16> {
        let on_node = self.ports.iter().filter(|(_, port)| port.balancer_ips.iter().any(|ip| node_ips.contains(ip)));
        on_node.filter_map(|(key, port)| Some((port.node_port?, key.port))).collect()
    }

    /// By how much the number of uses of each cluster IP differs in `newer`.
    pub(crate) fn cluster_ip_changes(&self, newer: &ServiceState) -> BTreeMap<IpAddr, isize> {
        fn signed<'a, K, V>(difference: DiffItem<'a, 'a, K, V>) -> Vec<(&'a V, isize)> {
            match difference {
                DiffItem::Add(_, new) => vec![(new, 1)],
                DiffItem::Update { old: (_, old), new: (_, new) } => vec![(old, -1), (new, 1)],
                DiffItem::Remove(_, old) => vec![(old, -1)],
            }
        }

        let ports = self.ports.diff(&newer.ports).flat_map(signed).map(|(port, sign)| (&port.cluster_ips, sign));
        let translations = self.all_ports.services.diff(&newer.all_ports.services).flat_map(signed);

        let mut changes = BTreeMap::new();
        for (ips, sign) in ports.chain(translations.map(|(translation, sign)| (&translation.cluster_ips, sign))) {
            for ip in ips {
                *changes.entry(*ip).or_default() += sign;
            }
        }
        changes
    }

    /// The ports that differ in `newer`, with their new values.
    pub fn differences<'a>(
        &'a self,
        newer: &'a ServiceState,
    ) -> impl Iterator<Item = (&'a PortKey, Option<&'a ServicePort>)> {
        self.ports.diff(&newer.ports).map(|difference| match difference {
            DiffItem::Add(key, port) | DiffItem::Update { new: (key, port), .. } => (key, Some(&**port)),
            DiffItem::Remove(key, _) => (key, None),
        })
    }
}

/// Computes a node's rules for a Service and its slices. Headless and ExternalName Services have none, and `protected`
/// external addresses are skipped. The result stays within [`skiff_routing::service_limits`].
pub fn ports(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    local_node: &LocalNode,
    protected: &ProtectedAddresses,
) -> Vec<(PortKey, ServicePort)> {
    let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(&service.metadata)) else { return Vec::new() };
    let cluster_ips = cluster_ips(service);
    if spec.type_.as_deref() == Some("ExternalName") || cluster_ips.is_empty() || all_ports::share(service).is_some() {
        return Vec::new();
    }

    let port_count = spec.ports.as_ref().map_or(0, Vec::len);
    let external = External::of(service, port_count, protected);
    let preserve_client_ip = spec.external_traffic_policy.as_deref() == Some("Local");
    let is_internal_local = spec.internal_traffic_policy.as_deref() == Some("Local");

    let seconds = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
    let sticky =
        (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| seconds.unwrap_or(10_800).unsigned_abs());
    let endpoints: usize = slices.iter().map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len)).sum();
    let sticky = sticky.map(|seconds| if endpoints * port_count > AFFINITY_SETS_MAX { 0 } else { seconds });

    let preferred = match spec.traffic_distribution.as_deref() {
        Some("PreferSameNode") => Distance::Node,
        Some("PreferSameZone" | "PreferClose") => Distance::Zone,
        _ => Distance::Cluster,
    };

    let proxied: Vec<_> = slices.iter().filter(|slice| is_proxied(&slice.metadata)).cloned().collect();
    let mut by_port = candidates(&proxied, local_node, |_| true);
    let port_rules = |port: &SpecPort| {
        let protocol = Protocol::from_name(port.protocol.as_deref())?;
        let key = PortKey {
            namespace: service.metadata.namespace.clone().unwrap_or_default(),
            service: service.metadata.name.clone().unwrap_or_default(),
            protocol,
            port: number(port.port)?,
        };
        let name = (port.name.clone().unwrap_or_default(), protocol);
        let candidates = by_port.remove(&name).unwrap_or_default();
        // Ports use different endpoint subsets, unless affinity needs the same subset on each.
        let offset = if sticky.is_some() { 0 } else { key.port.into() };
        let select_endpoints = |is_local_only| {
            choose(&candidates, is_local_only, preferred).limited(endpoints_per_port(port_count), offset)
        };
        let rules = ServicePort {
            cluster_ips: cluster_ips.clone(),
            external_ips: external.external_addresses.clone(),
            balancer_ips: external.balancer_ips(port.port, protocol),
            loopback_ips: loopback_ips(service, &key),
            allowed: external.allowed.clone(),
            node_port: port.node_port.and_then(number),
            sticky,
            inside: select_endpoints(is_internal_local),
            outside: select_endpoints(preserve_client_ip),
            cluster_wide: (is_internal_local && preserve_client_ip).then(|| select_endpoints(false)),
            preserve_client_ip,
        };
        Some((key, rules))
    };

    spec.ports.iter().flatten().take(PORTS_MAX).filter_map(port_rules).collect()
}

/// Computes a node's rule for a Service that has all ports.
pub fn translation(service: &Service, slices: &[Arc<EndpointSlice>]) -> Option<Translation> {
    Translation::of(service, slices, cluster_ips(service))
}

fn loopback_ips(service: &Service, key: &PortKey) -> Vec<IpAddr> {
    let granted = |entry: &str| {
        let (address, protocol) = entry.split_once('/')?;
        let address: SocketAddr = address.parse().ok()?;
        let is_port = address.port() == key.port && Protocol::from_name(Some(protocol)) == Some(key.protocol);
        (is_port && address.ip().is_loopback()).then_some(address.ip())
    };
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let conditions = conditions.filter(|condition| condition.type_ == LOOPBACK_CONDITION);
    let mut ips: Vec<_> = conditions.flat_map(|condition| condition.message.split(',')).filter_map(granted).collect();

    // A load balancer may be waiting for a port that another Service has.
    let is_balancer = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    ips.retain(|_| !is_balancer || is_granted(service, key.protocol, key.port));
    ips
}

/// Whether a load balancer's status gives it this port.
pub fn is_granted(service: &Service, protocol: Protocol, number: u16) -> bool {
    let Some(point) = balancer(service).next() else { return false };
    let mut statuses = point.ports.iter().flatten();
    let status = statuses
        .find(|status| status.port == i32::from(number) && status.protocol.eq_ignore_ascii_case(protocol.as_str()));
    status.map_or(point.ports.as_ref().is_none_or(Vec::is_empty), |status| status.error.is_none())
}

fn is_proxied(metadata: &ObjectMeta) -> bool {
    metadata.labels.as_ref().is_none_or(|labels| !NOT_PROXIED.iter().any(|label| labels.contains_key(*label)))
}

/// The ports of one load balancer address; None means all.
type PortSet = Option<BTreeSet<(i32, Protocol)>>;

/// A Service's external addresses. A list over its limit is treated as empty, which for source ranges denies all
/// clients.
struct External {
    external_addresses: Vec<IpAddr>,
    balancer: Vec<(IpAddr, PortSet)>,
    allowed: Option<Vec<Cidr>>,
}

impl External {
    fn of(service: &Service, ports: usize, protected: &ProtectedAddresses) -> External {
        fn limited<T>(ports: usize, list: Vec<T>) -> Vec<T> {
            if fits(ports, list.len()) { list } else { Vec::new() }
        }

        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let is_own = |ip: &IpAddr| protected.assigned.get(ip).is_none_or(|owners| owners.contains(namespace));
        let mut external_addresses = limited(ports, external_ips(service).collect());
        external_addresses.retain(|ip| protected.permits(*ip, false) && is_own(ip));

        // A proxy may terminate TLS or add the PROXY protocol, so clients in the cluster must not bypass it.
        let balancer_ips =
            balancer(service).filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy")).filter_map(|ingress| {
                let ip = ingress.ip.as_ref()?.parse().ok().filter(|ip| protected.permits(*ip, true))?;
                let listed = ingress.ports.as_ref().filter(|ports| !ports.is_empty()).map(|ports| {
                    let usable = ports.iter().filter(|port| port.error.is_none());
                    usable.filter_map(|port| Some((port.port, Protocol::from_name(Some(&port.protocol))?))).collect()
                });
                Some((ip, listed))
            });

        let ranges = service.spec.as_ref().and_then(|spec| spec.load_balancer_source_ranges.as_deref());
        let allowed = ranges.and_then(parse_source_ranges).map(|ranges| limited(ports, ranges));
        External { external_addresses, balancer: limited(ports, balancer_ips.collect()), allowed }
    }

    fn balancer_ips(&self, port: i32, protocol: Protocol) -> Vec<IpAddr> {
        let has_port = |ports: &PortSet| ports.as_ref().is_none_or(|ports| ports.contains(&(port, protocol)));
        self.balancer.iter().filter(|(_, ports)| has_port(ports)).map(|(ip, _)| *ip).collect()
    }
}

/// Parses load balancer source ranges. `None` if there are none.
fn parse_source_ranges(ranges: &[String]) -> Option<Vec<Cidr>> {
    (!ranges.is_empty()).then(|| ranges.iter().filter_map(|range| Cidr::lenient(range)).collect())
}

/// The Service's `healthCheckNodePort` and its number of ready local endpoints.
pub fn health(service: &Service, slices: &[Arc<EndpointSlice>], local_node: &LocalNode) -> Option<(u16, usize)> {
    let spec = service.spec.as_ref().filter(|_| is_proxied(&service.metadata))?;
    // COMPAT(0.1): format 1 stored any port here. The range check stops a Service from claiming arbitrary host ports.
    let port = number(spec.health_check_node_port?).filter(|port| (30_000..=32_767).contains(port))?;
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let candidates = endpoints.filter_map(|endpoint| candidate(endpoint, 0, local_node));
    let ready = candidates
        .filter(|candidate| candidate.ready && candidate.distance == Distance::Node)
        .map(|candidate| candidate.endpoint.ip);
    let (ipv4, ipv6): (BTreeSet<_>, BTreeSet<_>) = ready.partition(IpAddr::is_ipv4);
    Some((port, ipv4.len().max(ipv6.len())))
}

/// The cluster IPs. Empty for a headless Service.
pub fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let listed = spec.cluster_ips.iter().flatten();
    let set: BTreeSet<IpAddr> = spec.cluster_ip.iter().chain(listed).filter_map(|ip| ip.parse().ok()).collect();
    set.into_iter().collect()
}

/// Whether the Service has external addresses, so that its rules depend on the protected set.
pub fn is_external(service: &Service) -> bool {
    external_ips(service).next().is_some() || balancer(service).next().is_some()
}

/// The Service's `externalIPs`.
fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let listed = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    listed.filter_map(|ip| ip.parse().ok())
}

fn balancer(service: &Service) -> impl Iterator<Item = &LoadBalancerIngress> {
    let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
    balancer.flat_map(|balancer| balancer.ingress.iter().flatten())
}

/// The addresses in a load balancer's status.
pub fn assigned_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    balancer(service).filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
}

/// The load balancer addresses that a node may announce.
pub fn announceable(service: &Service, protected: &ProtectedAddresses) -> Vec<IpAddr> {
    assigned_ips(service).filter(|ip| protected.permits(*ip, false)).collect()
}

/// The endpoints of a Service port, for callers that bypass the cluster IP.
pub fn endpoints(port: &SpecPort, slices: &[Arc<EndpointSlice>]) -> Vec<Endpoint> {
    let Some(protocol) = Protocol::from_name(port.protocol.as_deref()) else { return Vec::new() };
    let name = port.name.clone().unwrap_or_default();
    let port_candidates =
        candidates(slices, &LocalNode::default(), |port_name| port_name == name).remove(&(name, protocol));
    let endpoints = choose(&port_candidates.unwrap_or_default(), false, Distance::Cluster).endpoints;
    // A pod with two addresses is one endpoint.
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = endpoints.into_iter().partition(|endpoint| endpoint.ip.is_ipv4());
    if ipv4.is_empty() { ipv6 } else { ipv4 }
}

/// The smallest topology scope that this node and an endpoint share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Node,
    Zone,
    Cluster,
}

#[derive(Clone, Copy)]
struct Candidate {
    endpoint: Endpoint,
    ready: bool,
    serving: bool,
    terminating: bool,
    distance: Distance,
}

/// The endpoints of the wanted ports, by name and protocol. Over [`ENDPOINT_ENTRIES_MAX`], each slice contributes its
/// share, ready and near endpoints first.
fn candidates(
    slices: &[Arc<EndpointSlice>],
    local_node: &LocalNode,
    is_wanted: impl Fn(&str) -> bool,
) -> BTreeMap<(String, Protocol), Vec<Candidate>> {
    let entries = |slice: &Arc<EndpointSlice>| {
        slice.ports.as_ref().map_or(0, Vec::len) * slice.endpoints.as_ref().map_or(0, Vec::len)
    };
    let total = slices.iter().map(entries).sum::<usize>().max(ENDPOINT_ENTRIES_MAX);

    let mut by_port = BTreeMap::<_, Vec<_>>::new();
    for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
        let mut candidates: Vec<_> =
            slice.endpoints.iter().flatten().filter_map(|endpoint| candidate(endpoint, 0, local_node)).collect();
        candidates.sort_by_key(|candidate| (!candidate.ready, !candidate.serving, candidate.distance));
        candidates.truncate((candidates.len() * ENDPOINT_ENTRIES_MAX / total).max(1));
        for slice_port in slice.ports.iter().flatten() {
            let name = slice_port.name.as_deref().unwrap_or_default();
            let usable = Protocol::from_name(slice_port.protocol.as_deref()).zip(slice_port.port.and_then(number));
            let Some((protocol, port)) = usable.filter(|_| is_wanted(name)) else { continue };
            let at_port = candidates
                .iter()
                .map(|candidate| Candidate { endpoint: Endpoint { port, ..candidate.endpoint }, ..*candidate });
            by_port.entry((name.to_owned(), protocol)).or_default().extend(at_port);
        }
    }

    by_port
}

fn candidate(endpoint: &SliceEndpoint, port: u16, local_node: &LocalNode) -> Option<Candidate> {
    // An endpoint's addresses are interchangeable, and clients use the first (EndpointSlice v1).
    let ip = endpoint.addresses.first()?.parse().ok()?;
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let ready = conditions.ready.unwrap_or(true);
    let distance = if endpoint.node_name.as_ref() == Some(&local_node.node) {
        Distance::Node
    } else if local_node.zone.is_some() && endpoint.zone == local_node.zone {
        Distance::Zone
    } else {
        Distance::Cluster
    };

    Some(Candidate {
        endpoint: Endpoint { ip, port },
        ready,
        serving: conditions.serving.unwrap_or(ready),
        terminating: conditions.terminating.unwrap_or(false),
        distance,
    })
}

/// Selects the endpoints to balance over. Ready ones within the distance `preferred` come before those further away
/// (`trafficDistribution`).
fn choose(candidates: &[Candidate], is_local_only: bool, preferred: Distance) -> EndpointSet {
    let usable = || candidates.iter().filter(|candidate| candidate.ready || candidate.serving && candidate.terminating);
    let rank = |candidate: &Candidate| {
        if candidate.ready { (0, candidate.distance.max(preferred)) } else { (1, Distance::Cluster) }
    };

    let mut endpoints = BTreeSet::new();
    for family in [Family::Ipv4, Family::Ipv6] {
        let allowed = || {
            usable().filter(|candidate| {
                family.has(candidate.endpoint.ip) && (!is_local_only || candidate.distance == Distance::Node)
            })
        };
        let best = allowed().map(rank).min();
        endpoints
            .extend(allowed().filter(|candidate| Some(rank(candidate)) == best).map(|candidate| candidate.endpoint));
    }

    EndpointSet {
        has_remote_endpoints: endpoints.is_empty() && usable().next().is_some(),
        endpoints: endpoints.into_iter().collect(),
    }
}

fn number(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(text: &str) -> Service {
        skiff_json::from_str(text).unwrap()
    }

    fn slice(endpoints: &str) -> Arc<EndpointSlice> {
        let text = format!(
            r#"{{"metadata":{{"name":"web-1","namespace":"d"}},"addressType":"IPv4",
               "ports":[{{"name":"http","port":8080,"protocol":"TCP"}}],"endpoints":[{endpoints}]}}"#
        );
        Arc::new(skiff_json::from_str(&text).unwrap())
    }

    fn service_port(spec: &str, endpoints: &str) -> Option<ServicePort> {
        let service = service(&format!(
            r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"name":"http","port":80,"nodePort":30080}}]{spec}}}}}"#
        ));
        let service_ports = ports(
            &service,
            &[slice(endpoints)],
            &LocalNode { zone: Some("z".into()), ..LocalNode::node("n1") },
            &ProtectedAddresses::default(),
        );
        service_ports.into_iter().next().map(|(_, port)| port)
    }

    fn ips(choice: &EndpointSet) -> Vec<String> {
        choice.endpoints.iter().map(|endpoint| format!("{}:{}", endpoint.ip, endpoint.port)).collect()
    }

    const A: &str = r#"{"addresses":["10.42.1.2"],"nodeName":"n1","conditions":{"ready":true}}"#;
    const B: &str = r#"{"addresses":["10.42.2.2"],"nodeName":"n2","conditions":{"ready":true}}"#;
    const UNREADY: &str = r#"{"addresses":["10.42.1.3"],"nodeName":"n1","conditions":{"ready":false,"serving":false}}"#;
    const LEAVING: &str =
        r#"{"addresses":["10.42.2.9"],"nodeName":"n2","conditions":{"ready":false,"serving":true,"terminating":true}}"#;

    #[test]
    fn endpoints_are_chosen_by_readiness_and_policy() {
        fn check(spec: &str, endpoints: &[&str], inside: &[&str], outside: &[&str]) {
            let actual = service_port(spec, &endpoints.join(",")).unwrap();
            assert_eq!(
                (ips(&actual.inside), ips(&actual.outside)),
                (inside.iter().map(|s| s.to_string()).collect(), outside.iter().map(|s| s.to_string()).collect())
            );
        }

        check(
            "",
            &[A, B, UNREADY, LEAVING],
            &["10.42.1.2:8080", "10.42.2.2:8080"],
            &["10.42.1.2:8080", "10.42.2.2:8080"],
        );
        check("", &[UNREADY, LEAVING], &["10.42.2.9:8080"], &["10.42.2.9:8080"]);
        check("", &[UNREADY], &[], &[]);
        check(
            r#","internalTrafficPolicy":"Local""#,
            &[A, B],
            &["10.42.1.2:8080"],
            &["10.42.1.2:8080", "10.42.2.2:8080"],
        );
        check(r#","externalTrafficPolicy":"Local""#, &[B], &["10.42.2.2:8080"], &[]);
    }

    #[test]
    fn traffic_distribution_prefers_near_endpoints() {
        const NEAR: &str = r#"{"addresses":["10.42.3.2"],"nodeName":"n3","zone":"z"}"#;
        const SIX: &str = r#"{"addresses":["fd42::2"],"nodeName":"n2"}"#;

        let check = |distribution: &str, endpoints: &[&str], expected: &str| {
            let actual =
                service_port(&format!(r#","trafficDistribution":"{distribution}""#), &endpoints.join(",")).unwrap();
            assert_eq!(ips(&actual.inside).join(" ").replace(":8080", ""), expected, "{distribution}");
        };

        check("PreferSameNode", &[A, B, NEAR], "10.42.1.2");
        check("PreferSameNode", &[UNREADY, B, NEAR], "10.42.3.2");
        check("PreferSameZone", &[A, B, NEAR], "10.42.1.2 10.42.3.2");
        check("PreferClose", &[UNREADY, B], "10.42.2.2");
        check("PreferSameNode", &[A, SIX], "10.42.1.2 fd42::2");
    }

    #[test]
    fn affinity_falls_back_to_hash_for_large_services() {
        let sticky =
            |endpoints| service_port(r#","sessionAffinity":"ClientIP""#, &vec![A; endpoints].join(",")).unwrap().sticky;
        assert_eq!([256, 257].map(sticky), [Some(10_800), Some(0)]);
    }

    #[test]
    fn rejects_without_endpoints_and_drops_without_local_ones() {
        assert!(!service_port("", UNREADY).unwrap().inside.has_remote_endpoints);
        let retained = service_port(r#","externalTrafficPolicy":"Local""#, B).unwrap();
        assert!(
            retained.outside.has_remote_endpoints
                && retained.preserve_client_ip
                && !retained.inside.has_remote_endpoints
        );
        assert_eq!(retained.node_port, Some(30080));
    }

    #[test]
    fn service_cannot_claim_protected_addresses() {
        let protected = ProtectedAddresses {
            ranges: vec!["10.42.0.0/16".parse().unwrap(), "10.43.0.0/16".parse().unwrap()],
            addresses: [1, 2].map(|n| IpAddr::from([192, 0, 2, n])).into(),
            others: [IpAddr::from([192, 0, 2, 2])].into(),
            assigned: [(8, "d"), (9, "e")].map(|(n, owner)| ([192, 0, 2, n].into(), [owner.into()].into())).into(),
        };

        for (ip, via_spec, via_status) in [
            ("198.51.100.7", true, true),
            ("192.0.2.8", true, true),
            ("192.0.2.9", false, true),
            ("10.43.0.1", false, false),
            ("10.43.0.10", false, false),
            ("10.42.1.5", false, false),
            ("192.0.2.1", false, true),
            ("192.0.2.2", false, false),
            ("127.0.0.1", false, false),
            ("0.0.0.0", false, false),
            ("224.0.0.1", false, false),
        ] {
            let service = |spec: &str, status: &str| {
                let text = format!(
                    r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"port":80}}]{spec}}}{status}}}"#
                );
                let port = ports(&self::service(&text), &[], &LocalNode::node("n1"), &protected).remove(0).1;
                !port.external_ips.is_empty() || !port.balancer_ips.is_empty()
            };
            let by_spec = service(&format!(r#","externalIPs":["{ip}"]"#), "");
            let by_status = service("", &format!(r#","status":{{"loadBalancer":{{"ingress":[{{"ip":"{ip}"}}]}}}}"#));

            assert_eq!((by_spec, by_status), (via_spec, via_status), "{ip}");
        }
    }

    #[test]
    fn load_balancer_forwards_only_listed_ports() {
        for (ports, expected) in [
            ("", true),
            (r#","ports":[]"#, true),
            (r#","ipMode":"Proxy""#, false),
            (r#","ports":[{"port":80,"protocol":"TCP"}]"#, true),
            (r#","ports":[{"port":80,"protocol":"UDP"},{"port":81,"protocol":"TCP"}]"#, false),
            (r#","ports":[{"port":80,"protocol":"TCP","error":"example.com/Taken"}]"#, false),
        ] {
            let text = format!(
                r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"port":80}}],"loadBalancerSourceRanges":["198.51.100.0/24"]}},
                   "status":{{"loadBalancer":{{"ingress":[{{"ip":"192.0.2.1"{ports}}}]}}}}}}"#
            );
            let port =
                self::ports(&service(&text), &[], &LocalNode::node("n1"), &ProtectedAddresses::default()).remove(0).1;

            assert_eq!(
                (port.balancer_ips.len() == 1, port.allowed.map(|all| all.len())),
                (expected, Some(1)),
                "{ports}"
            );
        }
    }

    #[test]
    fn load_balancer_allows_only_source_ranges() {
        let check = |ranges: &str, expected: Option<&[&str]>| {
            let port = service_port(&format!(r#","loadBalancerSourceRanges":{ranges}"#), A)
                .unwrap()
                .of_family(Family::Ipv4)
                .unwrap();
            let allowed = port.allowed.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
            assert_eq!(allowed, expected.map(|all| all.iter().map(ToString::to_string).collect()), "{ranges}");
        };

        check("null", None);
        check("[]", None);
        check(r#"["203.0.113.7/24", " 192.0.2.1/32 "]"#, Some(&["203.0.113.0/24", "192.0.2.1/32"]));
        check(r#"["2001:db8::/64", "203.0.113.0/24"]"#, Some(&["203.0.113.0/24"]));
        check(r#"["2001:db8::/64"]"#, Some(&[]));
    }

    #[test]
    fn headless_and_external_names_have_no_rules() {
        assert_eq!(service_port(r#","type":"ExternalName","externalName":"x.example""#, A), None);
        let headless =
            service(r#"{"metadata":{"name":"web","namespace":"d"},"spec":{"clusterIP":"None","ports":[{"port":80}]}}"#);
        assert!(ports(&headless, &[], &LocalNode::node("n1"), &ProtectedAddresses::default()).is_empty());
    }

    #[test]
    fn labels_opt_out_of_proxying() {
        for label in NOT_PROXIED {
            let mut web =
                service(r#"{"metadata":{},"spec":{"clusterIP":"10.43.0.9","ports":[{"name":"http","port":80}]}}"#);
            let labels = Some([(label.to_owned(), String::new())].into());
            let mut labelled = slice(A);
            Arc::make_mut(&mut labelled).metadata.labels.clone_from(&labels);
            let decide = |web: &Service| {
                ports(web, &[labelled.clone(), slice(B)], &LocalNode::node("n1"), &ProtectedAddresses::default())
            };
            assert_eq!(ips(&decide(&web)[0].1.inside), ["10.42.2.2:8080"], "{label}");
            web.metadata.labels = labels;
            assert_eq!(decide(&web), [], "{label}");
        }
    }

    #[test]
    fn huge_services_give_bounded_rules() {
        use skiff_json::json;
        use skiff_routing::service_limits::EXTERNAL_ENTRIES_MAX;

        let mut random = skiff_test_support::Random::new(29);
        let mut size = || random.choose(&[1, 20, 700, 1000]);
        let addresses = |first: u32, count: u32| (0..count).map(move |n| IpAddr::V4((first + n).into()).to_string());

        for [count, external_ips, balancer_ips, ranges, pods] in
            std::iter::once([700; 5]).chain((0..8).map(|_| [0; 5].map(|_| size())))
        {
            let list: Vec<_> = (1..=count).map(|n| json!({"name": format!("p{n}"), "port": n})).collect();
            let spec = json!({"clusterIP": "10.43.0.9", "ports": list, "externalIPs": addresses(0xc612_0000, external_ips).collect::<Vec<_>>(),
                "loadBalancerSourceRanges": addresses(0xc613_0000, ranges).map(|ip| ip + "/32").collect::<Vec<_>>()});
            let status: Vec<_> = addresses(0xc612_8000, balancer_ips).map(|ip| json!({"ip": ip})).collect();
            let web = json!({"metadata": {}, "spec": spec, "status": {"loadBalancer": {"ingress": status}}});
            let pods: Vec<_> = addresses(0x0a2a_0000, pods).map(|ip| json!({"addresses": [ip]})).collect();
            let slice = json!({"metadata": {}, "addressType": "IPv4", "ports": list, "endpoints": pods});
            let slices = [Arc::new(skiff_json::from_value(slice).unwrap())];
            let all =
                ports(&service(&web.to_string()), &slices, &LocalNode::node("n1"), &ProtectedAddresses::default());
            let sum = |measure: fn(&ServicePort) -> usize| all.iter().map(|(_, port)| measure(port)).sum::<usize>();
            let expected =
                |list: u32| Some((count * list) as usize).filter(|all| *all <= EXTERNAL_ENTRIES_MAX).unwrap_or(0);
            let found = [sum(|port| port.external_ips.len()), sum(|port| port.balancer_ips.len())];
            assert_eq!(found, [expected(external_ips), expected(balancer_ips)]);
            assert_eq!(sum(|port| port.allowed.as_ref().unwrap().len()), expected(ranges));
            assert!(sum(|port| port.inside.endpoints.len()) <= ENDPOINT_ENTRIES_MAX);
            assert!(sum(|port| usize::from(port.outside.endpoints.len() > 16)) <= 512, "nftables maps");
            assert_eq!(sum(|port| port.inside.endpoints.len().min(1)), count as usize, "the cluster IP keeps working");
        }
    }
}

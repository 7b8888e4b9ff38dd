//! Compiles Services and host ports to an nftables ruleset (`Program`) of chains and map elements.
//!
//! A program is immutable, and clones share unchanged data. Each Service port is replaced independently, so the cost of
//! a change does not depend on the number of Services.

use crate::all_ports::{Key, Translation, Translations};
use crate::config::{HostPort, Protocol};
use crate::layout::{ALL_PORTS, FIXED_IPS, HOST_PORTS, NODE_PORTS, ONE_OF_MAX, SERVICE_IPS};
use crate::rules::{Endpoint, EndpointSet, PortKey, ServicePort, ServiceState};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use skiff_netlink::nft::Family;
use skiff_netlink::{Cidr, octets};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Identifies a chain. If two claim the same address and port, the first in this order wins, because cluster IPs are
/// allocated while external addresses are user-specified.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainId {
    /// Connections to a cluster address.
    ClusterIp(PortKey),
    /// Connections to a node port or an external address.
    External(PortKey),
    /// Connections to a load balancer address with source ranges.
    SourceRestricted(PortKey),
    /// Connections from a pod or the node to an external address, if both traffic policies are `Local`.
    ClusterWide(PortKey),
    /// Connections to any port of a cluster address.
    AllPorts(Key),
    /// Connections from a project's pods to the fixed addresses of one of its services.
    Fixed(Key),
    Host(Protocol, u16),
}

impl ChainId {
    /// `None` if the chain is for all protocols.
    pub(crate) fn protocol(&self) -> Option<Protocol> {
        match self {
            ChainId::ClusterIp(key)
            | ChainId::External(key)
            | ChainId::SourceRestricted(key)
            | ChainId::ClusterWide(key) => Some(key.protocol),
            ChainId::AllPorts(_) | ChainId::Fixed(_) => None,
            ChainId::Host(protocol, _) => Some(*protocol),
        }
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, key) = match self {
            ChainId::ClusterIp(key) => ("svc", key),
            ChainId::External(key) => ("ext", key),
            ChainId::SourceRestricted(key) => ("from", key),
            ChainId::ClusterWide(key) => ("all", key),
            ChainId::AllPorts((namespace, service)) => return write!(f, "any/{namespace}/{service}"),
            ChainId::Fixed((namespace, service)) => return write!(f, "fixed/{namespace}/{service}"),
            ChainId::Host(protocol, port) => return write!(f, "host/{}/{port}", protocol.as_str()),
        };
        write!(f, "{kind}/{}/{}/{}/{}", key.namespace, key.service, key.protocol.as_str(), key.port)
    }
}

/// One rule of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChainRule {
    /// Send to one of the endpoints. A client with affinity goes to its previous one.
    Balance {
        endpoints: Vec<Endpoint>,
        sticky: Option<Affinity>,
    },
    /// Send to the address of one of the endpoints, whose port is 0, and keep the port.
    Translate(Vec<Endpoint>),
    /// Send connections from this range to another chain.
    From(Cidr, ChainId),
    /// Send the node's own connections to another chain, marked: their source may be a load balancer address.
    FromNode(ChainId),
    /// Mark for masquerading, so that replies return through this node.
    Mark,
    /// Send to a pod's port if the destination is this node address (any, if `None`).
    Host(Option<IpAddr>, Endpoint),
    Drop,
    Reject,
}

/// Session affinity: each endpoint of a Service port has a set of its recent clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Affinity {
    key: PortKey,
    pub seconds: u32,
}

impl Affinity {
    /// The set's name.
    pub fn clients(&self, endpoint: &Endpoint) -> String {
        format!(
            "{}/{}/{}",
            ChainId::ClusterIp(self.key.clone()),
            endpoint.ip.to_string().replace(':', "-"),
            endpoint.port
        )
    }
}

impl ChainRule {
    /// The affinity sets that the rule needs.
    fn affinity_sets(&self) -> Vec<String> {
        let ChainRule::Balance { endpoints, sticky: Some(affinity @ Affinity { seconds: 1.., .. }) } = self else {
            return Vec::new();
        };
        endpoints.iter().map(|endpoint| affinity.clients(endpoint)).collect()
    }

    fn endpoints(&self) -> &[Endpoint] {
        match self {
            ChainRule::Balance { endpoints, .. } | ChainRule::Translate(endpoints) => endpoints,
            ChainRule::Host(_, endpoint) => std::slice::from_ref(endpoint),
            ChainRule::From(..) | ChainRule::FromNode(_) | ChainRule::Mark | ChainRule::Drop | ChainRule::Reject => &[],
        }
    }
}

/// A map of the table, and a key in it.
pub type Element = (&'static str, Vec<u8>);

/// A chain's rules, and the map elements that point to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChainBody {
    pub lines: Vec<ChainRule>,
    pub(crate) elements: Vec<Element>,
    /// The chain is reached only through cluster IPs.
    by_address_only: bool,
}

impl ChainBody {
    /// The endpoints, if a shared chain (`layout::one_of`) can be used instead.
    pub(crate) fn plain(&self) -> Option<&[Endpoint]> {
        let [ChainRule::Balance { endpoints, sticky: None }] = self.lines.as_slice() else { return None };
        (self.by_address_only && endpoints.len() <= ONE_OF_MAX).then_some(endpoints)
    }
}

/// The dynamic content of the table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Program {
    /// The input for the Service chains.
    services: ServiceState,
    /// The input for the chains of Services that have all ports.
    translations: Translations,
    pub(crate) chains: OrdMap<ChainId, Arc<ChainBody>>,
    /// The chains that claim each element, sorted; the first wins. There is almost always one, and a set would use ten
    /// times the memory.
    pub(crate) claims: OrdMap<Element, Vec<ChainId>>,
    /// The sets of [`Affinity`], and how many rules need each.
    pub(crate) affinity_sets: OrdMap<String, usize>,
}

/// Decrements a count, and removes it at zero.
fn decrement<K: Ord + Clone>(counts: &mut OrdMap<K, usize>, key: K) {
    match counts.get_mut(&key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => {
            counts.remove(&key);
        }
    }
}

impl Program {
    /// Derives the next program from these Services and host ports, for the IP family of the pod CIDRs in `cluster`.
    pub fn next<'a>(
        &self,
        services: &ServiceState,
        hosts: impl IntoIterator<Item = (IpAddr, &'a [HostPort])>,
        cluster: &[Cidr],
    ) -> Program {
        let mut next = Program { services: services.clone(), ..self.clone() };
        for (key, port) in self.services.differences(services) {
            let port = port.and_then(|port| port.of_family(Family::of(cluster.first()?.base())));
            let port = port.as_ref();
            next.put(ChainId::ClusterIp(key.clone()), port.map(|port| cluster_ip_chain(key, port)));
            next.put(ChainId::External(key.clone()), port.and_then(|port| external_chain(key, port, cluster)));
            next.put(ChainId::SourceRestricted(key.clone()), port.and_then(|port| source_range_chain(key, port)));
            next.put(ChainId::ClusterWide(key.clone()), port.and_then(|port| cluster_wide(key, port)));
        }

        let hosts = host_chains(hosts);
        let first_host_chain = ChainId::Host(Protocol::Tcp, 0);
        let removed: Vec<_> = self.chains.range(first_host_chain..).filter(|(id, _)| !hosts.contains_key(id)).collect();
        for (id, _) in removed {
            next.put(id.clone(), None);
        }
        for (id, body) in hosts {
            next.put(id, Some(body));
        }
        next
    }

    /// Updates the chains of the Services that have all ports. `pods` are the UIDs and addresses of this node's pods.
    pub(crate) fn translate<'a>(&mut self, pods: impl Iterator<Item = (&'a str, IpAddr)>, family: Family) {
        let translations = self.services.all_ports.clone();
        let previous = std::mem::replace(&mut self.translations, translations.clone());

        for difference in previous.services.diff(&translations.services) {
            let (key, translation) = match difference {
                DiffItem::Add(key, translation) | DiffItem::Update { new: (key, translation), .. } => {
                    (key, Some(translation))
                }
                DiffItem::Remove(key, _) => (key, None),
            };
            let body = translation.map(|translation| {
                let ips = translation.cluster_ips.iter().filter(|ip| family.has(**ip));
                ChainBody {
                    elements: ips.map(|ip| (ALL_PORTS, octets(*ip))).collect(),
                    ..translation_chain(translation, family)
                }
            });
            self.put(ChainId::AllPorts(key.clone()), body.filter(|body| !body.elements.is_empty()));
        }

        let mut fixed = BTreeMap::new();
        for (uid, source) in pods {
            for (key, translation) in translations.fixed_for(uid) {
                let body =
                    fixed.entry(ChainId::Fixed(key.clone())).or_insert_with(|| translation_chain(translation, family));
                let ips = translation.fixed_ips.iter().filter(|ip| family.has(**ip));
                body.elements.extend(ips.map(|ip| (FIXED_IPS, [octets(source), octets(*ip)].concat())));
            }
        }

        let existing = self.chains.range(ChainId::Fixed(Key::default())..ChainId::Host(Protocol::Tcp, 0));
        let removed: Vec<_> = existing.map(|(id, _)| id.clone()).filter(|id| !fixed.contains_key(id)).collect();
        for id in removed {
            self.put(id, None);
        }
        for (id, body) in fixed {
            self.put(id, Some(body));
        }
    }

    /// The endpoints for a client's new connection: empty if the table drops or rejects it, `None` if no rule applies.
    /// `local_ips` has the addresses of this node.
    pub(crate) fn backends(
        &self,
        protocol: Protocol,
        client: IpAddr,
        destination: SocketAddr,
        local_ips: &BTreeSet<IpAddr>,
    ) -> Option<&[Endpoint]> {
        let is_local = destination.ip().is_loopback() || local_ips.contains(&destination.ip());
        let by_port = [NODE_PORTS, HOST_PORTS].map(|map| (map, port_key(protocol, destination.port())));
        let by_port =
            by_port.into_iter().filter(|(map, _)| is_local && (*map == HOST_PORTS || !destination.ip().is_loopback()));
        let by_address = [
            (SERVICE_IPS, address_key(destination.ip(), protocol, destination.port())),
            (ALL_PORTS, octets(destination.ip())),
            (FIXED_IPS, [octets(client), octets(destination.ip())].concat()),
        ];
        let mut elements = by_address.into_iter().chain(by_port);

        let lines_of = |id: &ChainId| self.chains.get(id).map(|body| body.lines.iter());
        let mut lines = lines_of(elements.find_map(|element| self.claims.get(&element)?.first())?)?;
        loop {
            match lines.next()? {
                ChainRule::Host(ip, endpoint)
                    if ip.map_or(!destination.ip().is_loopback(), |ip| ip == destination.ip()) =>
                {
                    return Some(std::slice::from_ref(endpoint));
                }
                ChainRule::From(range, target) if range.contains(client) => lines = lines_of(target)?,
                ChainRule::FromNode(target) if local_ips.contains(&client) => lines = lines_of(target)?,
                ChainRule::Host(..) | ChainRule::From(..) | ChainRule::FromNode(_) | ChainRule::Mark => {}
                last => return Some(last.endpoints()),
            }
        }
    }

    /// Whether a UDP chain differs in `newer`, and whether any chain has lost an endpoint there.
    pub(crate) fn changes(&self, newer: &Program) -> (bool, bool) {
        let endpoints =
            |body: &ChainBody| body.lines.iter().flat_map(ChainRule::endpoints).copied().collect::<BTreeSet<_>>();

        let mut has_changed_udp = false;
        let mut has_lost_endpoints = false;
        for difference in self.chains.diff(&newer.chains) {
            let (id, loses_endpoints) = match difference {
                DiffItem::Add(id, _) => (id, false),
                DiffItem::Update { old: (id, old), new: (_, new) } => (id, !endpoints(old).is_subset(&endpoints(new))),
                DiffItem::Remove(id, old) => (id, !endpoints(old).is_empty()),
            };
            has_changed_udp |= matches!(id.protocol(), None | Some(Protocol::Udp));
            has_lost_endpoints |= loses_endpoints;
        }
        (has_changed_udp, has_lost_endpoints)
    }

    /// The cluster IPs, once per port.
    pub(crate) fn cluster_ips(&self) -> impl Iterator<Item = IpAddr> {
        let chains = self.chains.iter().filter(|(id, _)| matches!(id, ChainId::ClusterIp(_)));
        chains.flat_map(|(_, body)| &body.elements).filter_map(|element| address_and_port(element).0)
    }

    /// Replaces a chain with its elements and affinity sets.
    fn put(&mut self, id: ChainId, body: Option<ChainBody>) {
        let previous = self.chains.get(&id).cloned();
        if previous.as_deref() == body.as_ref() {
            return;
        }

        if let Some(previous) = previous {
            for element in &previous.elements {
                let claims = self.claims.entry(element.clone()).or_default();
                claims.retain(|other| *other != id);
                if claims.is_empty() {
                    self.claims.remove(element);
                }
            }
            for name in previous.lines.iter().flat_map(ChainRule::affinity_sets) {
                decrement(&mut self.affinity_sets, name);
            }
            self.chains.remove(&id);
        }

        if let Some(body) = body {
            for element in &body.elements {
                let claims = self.claims.entry(element.clone()).or_insert_with(|| Vec::with_capacity(1));
                if let Err(index) = claims.binary_search(&id) {
                    claims.insert(index, id.clone());
                }
            }
            for name in body.lines.iter().flat_map(ChainRule::affinity_sets) {
                *self.affinity_sets.entry(name).or_default() += 1;
            }
            self.chains.insert(id, Arc::new(body));
        }
    }
}

fn cluster_ip_chain(key: &PortKey, port: &ServicePort) -> ChainBody {
    let elements = port.cluster_ips.iter().map(|ip| (SERVICE_IPS, address_key(*ip, key.protocol, key.port)));
    ChainBody {
        lines: vec![balance(key, &port.inside, port.sticky)],
        elements: elements.collect(),
        by_address_only: !port.preserve_client_ip,
    }
}

/// A chain without elements.
fn translation_chain(translation: &Translation, family: Family) -> ChainBody {
    let pods = translation.pods.iter().filter(|ip| family.has(**ip));
    let endpoints: Vec<_> = pods.map(|ip| Endpoint { ip: *ip, port: 0 }).collect();

    let line = if endpoints.is_empty() { ChainRule::Reject } else { ChainRule::Translate(endpoints) };
    ChainBody { lines: vec![line], ..ChainBody::default() }
}

/// `None` if the port is not exposed externally.
fn external_chain(key: &PortKey, port: &ServicePort, cluster: &[Cidr]) -> Option<ChainBody> {
    let unrestricted = port.balancer_ips.iter().filter(|_| port.allowed.is_none());
    let external = port.external_ips.iter().chain(unrestricted);
    let external = external.map(|ip| (SERVICE_IPS, address_key(*ip, key.protocol, key.port)));
    let node_port = port.node_port.map(|number| (NODE_PORTS, port_key(key.protocol, number)));
    let elements: Vec<_> = external.chain(node_port).collect();
    if elements.is_empty() && port.balancer_ips.is_empty() {
        return None;
    }

    let mut lines = if port.preserve_client_ip { from_cluster(key, port, cluster) } else { vec![ChainRule::Mark] };
    lines.push(balance(key, &port.outside, port.sticky));
    Some(ChainBody { lines, elements, by_address_only: false })
}

/// Exempts pods and the node from `externalTrafficPolicy: Local`: a load balancer would take them to any endpoint.
fn from_cluster(key: &PortKey, port: &ServicePort, cluster: &[Cidr]) -> Vec<ChainRule> {
    let chain = match port.cluster_wide {
        Some(_) => ChainId::ClusterWide(key.clone()),
        None => ChainId::ClusterIp(key.clone()),
    };

    let from_pods = cluster.iter().map(|range| ChainRule::From(*range, chain.clone()));
    from_pods.chain([ChainRule::FromNode(chain.clone())]).collect()
}

fn cluster_wide(key: &PortKey, port: &ServicePort) -> Option<ChainBody> {
    Some(ChainBody { lines: vec![balance(key, port.cluster_wide.as_ref()?, port.sticky)], ..ChainBody::default() })
}

/// `None` if the port has no source range restriction.
fn source_range_chain(key: &PortKey, port: &ServicePort) -> Option<ChainBody> {
    let allowed = port.allowed.as_ref().filter(|_| !port.balancer_ips.is_empty())?;
    let elements = port.balancer_ips.iter().map(|ip| (SERVICE_IPS, address_key(*ip, key.protocol, key.port)));
    let lines = allowed.iter().map(|range| ChainRule::From(*range, ChainId::External(key.clone())));
    Some(ChainBody {
        lines: lines.chain([ChainRule::Drop]).collect(),
        elements: elements.collect(),
        by_address_only: false,
    })
}

/// Several pods may have the same port, at different addresses of the node.
fn host_chains<'a>(hosts: impl IntoIterator<Item = (IpAddr, &'a [HostPort])>) -> BTreeMap<ChainId, ChainBody> {
    let mut chains: BTreeMap<ChainId, ChainBody> = BTreeMap::new();
    for (pod, port) in hosts.into_iter().flat_map(|(pod, ports)| ports.iter().map(move |port| (pod, port))) {
        if port.host_ip.is_some_and(|ip| !Family::of(pod).has(ip)) {
            continue;
        }
        let chain = chains.entry(ChainId::Host(port.protocol, port.host_port)).or_default();
        chain.elements = vec![(HOST_PORTS, port_key(port.protocol, port.host_port))];
        chain.lines.push(ChainRule::Host(
            port.host_ip.filter(|ip| !ip.is_unspecified()),
            Endpoint { ip: pod, port: port.container_port },
        ));
    }
    chains
}

fn balance(key: &PortKey, endpoint_set: &EndpointSet, sticky: Option<u32>) -> ChainRule {
    let sticky = sticky.map(|seconds| Affinity { key: key.clone(), seconds });
    match (endpoint_set.endpoints.is_empty(), endpoint_set.has_remote_endpoints) {
        (false, _) => ChainRule::Balance { endpoints: endpoint_set.endpoints.clone(), sticky },
        (true, true) => ChainRule::Drop,
        (true, false) => ChainRule::Reject,
    }
}

fn address_key(ip: IpAddr, protocol: Protocol, port: u16) -> Vec<u8> {
    let mut key = octets(ip);
    key.extend(port_key(protocol, port));
    key
}

/// The address and port of an element. The address is `None` for any node address.
pub(crate) fn address_and_port((_, key): &Element) -> (Option<IpAddr>, u16) {
    let Some((ip, [_, _, _, _, high, low, _, _])) = key.split_last_chunk() else { return (None, 0) };
    let ip = <[u8; 4]>::try_from(ip).map(IpAddr::from).or(<[u8; 16]>::try_from(ip).map(IpAddr::from));
    (ip.ok(), u16::from_be_bytes([*high, *low]))
}

fn port_key(protocol: Protocol, port: u16) -> Vec<u8> {
    let port = port.to_be_bytes();
    vec![protocol.number(), 0, 0, 0, port[0], port[1], 0, 0]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(service: &str, cluster_ip: IpAddr) -> (PortKey, ServicePort) {
        let key = PortKey { namespace: "d".into(), service: service.into(), protocol: Protocol::Tcp, port: 80 };
        (key, ServicePort { cluster_ips: vec![cluster_ip], ..ServicePort::default() })
    }

    /// The chain that wins an element.
    fn winning_chain(ports: [(PortKey, ServicePort); 2], element: Element) -> String {
        let mut state = ServiceState::default();
        for (key, port) in ports {
            state.insert(key, port);
        }
        let program = Program::default().next(&state, [], &["10.42.0.0/16".parse().unwrap()]);
        program.claims[&element].first().unwrap().to_string()
    }

    #[test]
    fn an_external_address_never_shadows_a_cluster_address() {
        let victim = IpAddr::from([10, 43, 0, 1]);
        let mut ports = [port("s0", IpAddr::from([10, 43, 0, 0])), port("s1", victim)];

        // The Service that sorts first claims the other's cluster IP.
        ports[0].1.external_ips = vec![victim];
        assert_eq!(winning_chain(ports, (SERVICE_IPS, address_key(victim, Protocol::Tcp, 80))), "svc/d/s1/tcp/80");
    }

    #[test]
    fn load_balancer_checks_source_ranges_first() {
        let balancer = IpAddr::from([192, 0, 2, 1]);
        let range = "198.51.100.0/24".parse().unwrap();

        let check = |allowed: Option<Vec<Cidr>>, expected: &str| {
            let mut ports = [0, 1].map(|n| port(&format!("s{n}"), IpAddr::from([10, 43, 0, n])));
            (ports[0].1.balancer_ips, ports[0].1.allowed) = (vec![balancer], allowed);
            assert_eq!(winning_chain(ports, (SERVICE_IPS, address_key(balancer, Protocol::Tcp, 80))), expected);
        };

        check(None, "ext/d/s0/tcp/80");
        check(Some(vec![range]), "from/d/s0/tcp/80");
        check(Some(vec![]), "from/d/s0/tcp/80");
    }

    #[test]
    fn first_claim_to_port_wins() {
        let mut ports = [0, 1].map(|n| port(&format!("s{n}"), IpAddr::from([10, 43, 0, n])));
        ports.iter_mut().for_each(|(_, port)| port.node_port = Some(30001));
        assert_eq!(winning_chain(ports, (NODE_PORTS, port_key(Protocol::Tcp, 30001))), "ext/d/s0/tcp/80");
    }
}

//! What a node should do with traffic to services, decided from Services and EndpointSlices.
//!
//! The rules of choice are Kubernetes' ("Virtual IPs and Service Proxies" in its reference): endpoints that are ready; when there is none, those
//! that still serve while they terminate; a `Local` traffic policy keeps to endpoints on this node, and drops when it has none here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServicePort as SpecPort};
use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use skiff_netlink::Cidr;
use skiff_netlink::nft::Family;
use skiff_routing::service_limits::{ENDPOINT_ENTRIES_MAX, PORTS_MAX, endpoints_per_port, fits};

use crate::config::Protocol;

/// Clients are remembered for services with so many endpoints times ports at most: each is a set in every node's kernel.
const REMEMBERED_MAX: usize = 256;
/// A Service or an EndpointSlice with one of these labels gets no rules. Source: Kubernetes documentation, "Well-Known Labels".
const NOT_PROXIED: [&str; 2] = ["service.kubernetes.io/service-proxy-name", "service.kubernetes.io/headless"];

/// Names one port of one service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PortKey {
    pub namespace: String,
    pub service: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// Where a connection may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub port: u16,
}

/// One port of one service, decided for this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServicePort {
    pub cluster_ips: Vec<IpAddr>,
    /// Addresses outside the cluster's ranges that lead here.
    pub external_ips: Vec<IpAddr>,
    /// The same of a load balancer, to which not everybody may come.
    pub balancer_ips: Vec<IpAddr>,
    /// Who may come to the load balancer (`loadBalancerSourceRanges`); None: everybody.
    pub allowed: Option<Vec<Cidr>>,
    pub node_port: Option<u16>,
    /// A client keeps its endpoint (`sessionAffinity: ClientIP`) for so many seconds after its last connection. With 0, as long as the endpoints stay the same.
    pub sticky: Option<u32>,
    /// For connections to a cluster IP.
    pub inside: Choice,
    /// For connections to a node port or an external IP.
    pub outside: Choice,
    /// The client's address must stay visible: outside traffic goes to this node's endpoints only (`externalTrafficPolicy: Local`).
    pub keep_client: bool,
}

impl ServicePort {
    /// What of it concerns one family; None where the service has no address of that.
    pub(crate) fn of_family(&self, family: Family) -> Option<ServicePort> {
        let mut port = self.clone();
        for ips in [&mut port.cluster_ips, &mut port.external_ips, &mut port.balancer_ips] {
            ips.retain(|ip| family.has(*ip));
        }
        for choice in [&mut port.inside, &mut port.outside] {
            choice.endpoints.retain(|endpoint| family.has(endpoint.ip));
        }
        // A list without a range of this family lets nobody of it in.
        port.allowed.iter_mut().for_each(|all| all.retain(|range| family.has(range.base())));
        (!port.cluster_ips.is_empty()).then_some(port)
    }
}

/// The node that is decided for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Here {
    pub node: String,
    pub zone: Option<String>,
}

impl Here {
    /// In no zone.
    pub fn node(name: &str) -> Here {
        Here { node: name.to_owned(), zone: None }
    }
}

/// The endpoints to balance over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Choice {
    pub endpoints: Vec<Endpoint>,
    /// With no endpoints: silently drop, for there are some on other nodes (otherwise: refuse).
    pub elsewhere: bool,
}

impl Choice {
    /// Keeps at most so many endpoints of each family, counted from an offset.
    fn limited(self, most: usize, offset: usize) -> Choice {
        let (four, six): (Vec<_>, Vec<_>) = self.endpoints.into_iter().partition(|one| one.ip.is_ipv4());
        let endpoints = [four, six].into_iter().flat_map(|mut all| {
            if all.len() > most {
                let first = offset % all.len();
                all.rotate_left(first);
            }
            all.into_iter().take(most)
        });
        Choice { endpoints: endpoints.collect(), elsewhere: self.elsewhere }
    }
}

/// All service ports of the cluster, decided for one node. A copy shares with it what did not change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceState {
    ports: OrdMap<PortKey, Arc<ServicePort>>,
}

/// Addresses that no service takes over by naming them as its own (CVE-2020-8554 is that fault): whoever may write a
/// Service would get the connections of others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Protected {
    /// The cluster's ranges: services' and pods' addresses, cluster DNS among them.
    pub ranges: Vec<Cidr>,
    /// The nodes and the servers.
    pub addresses: BTreeSet<IpAddr>,
    /// The other nodes: what a load balancer leads to one of them is served there.
    pub others: BTreeSet<IpAddr>,
    /// The addresses in the status of load balancers, and the namespaces that they are assigned to.
    pub assigned: BTreeMap<IpAddr, BTreeSet<String>>,
}

impl Protected {
    /// Whether an external address may lead to a service on this node. `by_status`: a load balancer's controller gave it, whose right
    /// that is, also for the node's own address.
    fn leaves(&self, ip: IpAddr, by_status: bool) -> bool {
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let special = ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || ip == IpAddr::from([255; 4])
            || is_link_local;
        let of_nodes = if by_status { &self.others } else { &self.addresses };
        !special && !self.ranges.iter().any(|range| range.contains(ip)) && !of_nodes.contains(&ip)
    }
}

impl ServiceState {
    /// Takes in what `node` should do with traffic to a service, as [`ports`] decides it; nothing, where the service is gone.
    pub fn set(&mut self, namespace: &str, service: &str, ports: Vec<(PortKey, ServicePort)>) {
        let first =
            PortKey { namespace: namespace.to_owned(), service: service.to_owned(), protocol: Protocol::Tcp, port: 0 };
        let known = self.ports.range(first..).map(|(key, _)| key);
        let known: Vec<_> =
            known.take_while(|key| key.namespace == namespace && key.service == service).cloned().collect();
        let kept: BTreeSet<_> = ports.iter().map(|(key, _)| key).collect();
        for gone in known.iter().filter(|key| !kept.contains(key)) {
            self.ports.remove(gone);
        }
        for (key, port) in ports {
            self.insert(key, port);
        }
    }

    pub fn insert(&mut self, key: PortKey, port: ServicePort) {
        if self.ports.get(&key).is_none_or(|known| **known != port) {
            self.ports.insert(key, Arc::new(port));
        }
    }

    /// The ports that are not the same in `later`, as they are there.
    pub fn differences<'a>(
        &'a self,
        later: &'a ServiceState,
    ) -> impl Iterator<Item = (&'a PortKey, Option<&'a ServicePort>)> {
        self.ports.diff(&later.ports).map(|difference| match difference {
            DiffItem::Add(key, port) | DiffItem::Update { new: (key, port), .. } => (key, Some(&**port)),
            DiffItem::Remove(key, _) => (key, None),
        })
    }
}

/// What a node should do with traffic to a service, whose slices these are. Headless services and services of other kinds of address have no ports here, and
/// external addresses that are `protected` are left out. The result stays within [`skiff_routing::service_limits`].
pub fn ports(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    here: &Here,
    protected: &Protected,
) -> Vec<(PortKey, ServicePort)> {
    let Some(spec) = service.spec.as_ref().filter(|_| is_proxied(&service.metadata)) else { return Vec::new() };
    let cluster_ips = cluster_ips(service);
    if spec.type_.as_deref() == Some("ExternalName") || cluster_ips.is_empty() {
        return Vec::new();
    }
    let count = spec.ports.as_ref().map_or(0, Vec::len);
    let external = External::of(service, count, protected);
    let keep_client = spec.external_traffic_policy.as_deref() == Some("Local");
    let inside_local = spec.internal_traffic_policy.as_deref() == Some("Local");
    let seconds = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
    let sticky =
        (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| seconds.unwrap_or(10_800).unsigned_abs());
    let endpoints: usize = slices.iter().map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len)).sum();
    let sticky = sticky.map(|seconds| if endpoints * count > REMEMBERED_MAX { 0 } else { seconds });
    let preferred = match spec.traffic_distribution.as_deref() {
        Some("PreferSameNode") => Distance::Node,
        Some("PreferSameZone" | "PreferClose") => Distance::Zone,
        _ => Distance::Cluster,
    };
    let proxied: Vec<_> = slices.iter().filter(|slice| is_proxied(&slice.metadata)).cloned().collect();
    let mut by_port = candidates(&proxied, here, |_| true);
    let decide = |port: &SpecPort| {
        let protocol = Protocol::named(port.protocol.as_deref())?;
        let key = PortKey {
            namespace: service.metadata.namespace.clone().unwrap_or_default(),
            service: service.metadata.name.clone().unwrap_or_default(),
            protocol,
            port: number(port.port)?,
        };
        let name = (port.name.clone().unwrap_or_default(), protocol);
        let candidates = by_port.remove(&name).unwrap_or_default();
        // Ports spread over all endpoints, unless a client is to find the same one at each.
        let offset = if sticky.is_some() { 0 } else { key.port.into() };
        let choice = |local| choose(&candidates, local, preferred).limited(endpoints_per_port(count), offset);
        let decided = ServicePort {
            cluster_ips: cluster_ips.clone(),
            external_ips: external.named.clone(),
            balancer_ips: external.balancer_ips(port.port, protocol),
            allowed: external.allowed.clone(),
            node_port: port.node_port.and_then(number),
            sticky,
            inside: choice(inside_local),
            outside: choice(keep_client),
            keep_client,
        };
        Some((key, decided))
    };
    spec.ports.iter().flatten().take(PORTS_MAX).filter_map(decide).collect()
}

fn is_proxied(metadata: &ObjectMeta) -> bool {
    metadata.labels.as_ref().is_none_or(|labels| !NOT_PROXIED.iter().any(|label| labels.contains_key(*label)))
}

/// The ports of one load balancer address; None means all.
type PortSet = Option<BTreeSet<(i32, Protocol)>>;

/// A Service's addresses outside the cluster. A list over its limit is treated as empty, which for source ranges admits nobody.
struct External {
    named: Vec<IpAddr>,
    balancer: Vec<(IpAddr, PortSet)>,
    allowed: Option<Vec<Cidr>>,
}

impl External {
    fn of(service: &Service, ports: usize, protected: &Protected) -> External {
        fn limited<T>(ports: usize, list: Vec<T>) -> Vec<T> {
            if fits(ports, list.len()) { list } else { Vec::new() }
        }
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let is_own = |ip: &IpAddr| protected.assigned.get(ip).is_none_or(|owners| owners.contains(namespace));
        let mut named = limited(ports, external_ips(service).collect());
        named.retain(|ip| protected.leaves(*ip, false) && is_own(ip));
        let given = balancer(service).filter_map(|given| {
            let ip = given.ip.as_ref()?.parse().ok().filter(|ip| protected.leaves(*ip, true))?;
            let listed = given.ports.as_ref().filter(|ports| !ports.is_empty()).map(|ports| {
                let working = ports.iter().filter(|one| one.error.is_none());
                working.filter_map(|one| Some((one.port, Protocol::named(Some(&one.protocol))?))).collect()
            });
            Some((ip, listed))
        });
        let ranges = service.spec.as_ref().and_then(|spec| spec.load_balancer_source_ranges.as_deref());
        let allowed = ranges.and_then(allowed).map(|ranges| limited(ports, ranges));
        External { named, balancer: limited(ports, given.collect()), allowed }
    }

    fn balancer_ips(&self, port: i32, protocol: Protocol) -> Vec<IpAddr> {
        let has_port = |ports: &PortSet| ports.as_ref().is_none_or(|ports| ports.contains(&(port, protocol)));
        self.balancer.iter().filter(|(_, ports)| has_port(ports)).map(|(ip, _)| *ip).collect()
    }
}

/// Who may come to a load balancer; None where no range is named.
fn allowed(ranges: &[String]) -> Option<Vec<Cidr>> {
    (!ranges.is_empty()).then(|| ranges.iter().filter_map(|range| Cidr::lenient(range)).collect())
}

/// The port at which load balancers ask whether this node has endpoints of a service (`healthCheckNodePort`), and how many ready ones it has.
pub fn health(service: &Service, slices: &[Arc<EndpointSlice>], here: &Here) -> Option<(u16, usize)> {
    let spec = service.spec.as_ref().filter(|_| is_proxied(&service.metadata))?;
    // Earlier servers took any number here: no Service gets a port of the machine by that.
    let port = number(spec.health_check_node_port?).filter(|port| (30_000..=32_767).contains(port))?;
    let all =
        slices.iter().flat_map(|slice| slice.endpoints.iter().flatten()).filter_map(|one| candidate(one, 0, here));
    let ready = all.filter(|one| one.ready && one.distance == Distance::Node).map(|one| one.at.ip);
    let (four, six): (BTreeSet<_>, BTreeSet<_>) = ready.partition(IpAddr::is_ipv4);
    Some((port, four.len().max(six.len())))
}

/// The service's cluster addresses; none for a headless one.
pub fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let many = spec.cluster_ips.iter().flatten();
    let set: BTreeSet<IpAddr> = spec.cluster_ip.iter().chain(many).filter_map(|ip| ip.parse().ok()).collect();
    set.into_iter().collect()
}

/// Whether a service names addresses outside of the cluster: which ones it gets depends on what is protected.
pub fn is_external(service: &Service) -> bool {
    external_ips(service).next().is_some() || balancer(service).next().is_some()
}

/// The addresses outside of the cluster that a service names itself.
fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let named = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    named.filter_map(|ip| ip.parse().ok())
}

fn balancer(service: &Service) -> impl Iterator<Item = &LoadBalancerIngress> {
    let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
    balancer.flat_map(|balancer| balancer.ingress.iter().flatten())
}

/// The addresses in a load balancer's status.
pub fn assigned_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    balancer(service).filter_map(|given| given.ip.as_ref()?.parse().ok())
}

/// The addresses of a load balancer for which a node may answer.
pub fn announceable(service: &Service, protected: &Protected) -> Vec<IpAddr> {
    assigned_ips(service).filter(|ip| protected.leaves(*ip, false)).collect()
}

/// Where a connection to a port of a service may be sent, for who goes there without its address.
pub fn endpoints(port: &SpecPort, slices: &[Arc<EndpointSlice>]) -> Vec<Endpoint> {
    let Some(protocol) = Protocol::named(port.protocol.as_deref()) else { return Vec::new() };
    let name = port.name.clone().unwrap_or_default();
    let found = candidates(slices, &Here::default(), |offered| offered == name).remove(&(name, protocol));
    let all = choose(&found.unwrap_or_default(), false, Distance::Cluster).endpoints;
    // A pod with two addresses is one endpoint.
    let (four, six): (Vec<_>, Vec<_>) = all.into_iter().partition(|endpoint| endpoint.ip.is_ipv4());
    if four.is_empty() { six } else { four }
}

/// The least that this node and an endpoint have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Node,
    Zone,
    Cluster,
}

#[derive(Clone, Copy)]
struct Candidate {
    at: Endpoint,
    ready: bool,
    serving: bool,
    terminating: bool,
    distance: Distance,
}

/// The endpoints of the wanted ports, by name and protocol. Over [`ENDPOINT_ENTRIES_MAX`], each slice contributes its share, ready and near endpoints first.
fn candidates(
    slices: &[Arc<EndpointSlice>],
    here: &Here,
    is_wanted: impl Fn(&str) -> bool,
) -> BTreeMap<(String, Protocol), Vec<Candidate>> {
    let entries = |slice: &Arc<EndpointSlice>| {
        slice.ports.as_ref().map_or(0, Vec::len) * slice.endpoints.as_ref().map_or(0, Vec::len)
    };
    let total = slices.iter().map(entries).sum::<usize>().max(ENDPOINT_ENTRIES_MAX);
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
        let mut all: Vec<_> = slice.endpoints.iter().flatten().filter_map(|one| candidate(one, 0, here)).collect();
        all.sort_by_key(|one| (!one.ready, !one.serving, one.distance));
        all.truncate((all.len() * ENDPOINT_ENTRIES_MAX / total).max(1));
        for offered in slice.ports.iter().flatten() {
            let name = offered.name.as_deref().unwrap_or_default();
            let usable = Protocol::named(offered.protocol.as_deref()).zip(offered.port.and_then(number));
            let Some((protocol, port)) = usable.filter(|_| is_wanted(name)) else { continue };
            let at_port = all.iter().map(|one| Candidate { at: Endpoint { port, ..one.at }, ..*one });
            found.entry((name.to_owned(), protocol)).or_default().extend(at_port);
        }
    }
    found
}

fn candidate(endpoint: &SliceEndpoint, port: u16, here: &Here) -> Option<Candidate> {
    // Every address of an endpoint leads to the same place; clients take the first (EndpointSlice v1).
    let ip = endpoint.addresses.first()?.parse().ok()?;
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let ready = conditions.ready.unwrap_or(true);
    Some(Candidate {
        at: Endpoint { ip, port },
        ready,
        serving: conditions.serving.unwrap_or(ready),
        terminating: conditions.terminating.unwrap_or(false),
        distance: match () {
            () if endpoint.node_name.as_ref() == Some(&here.node) => Distance::Node,
            () if here.zone.is_some() && endpoint.zone == here.zone => Distance::Zone,
            () => Distance::Cluster,
        },
    })
}

/// `local`: only this node's. `preferred`: ready ones within this distance come before those further away (`trafficDistribution`).
fn choose(candidates: &[Candidate], local: bool, preferred: Distance) -> Choice {
    let usable = || candidates.iter().filter(|one| one.ready || one.serving && one.terminating);
    let rank = |one: &Candidate| if one.ready { (0, one.distance.max(preferred)) } else { (1, Distance::Cluster) };
    let mut endpoints = BTreeSet::new();
    for family in [Family::Ipv4, Family::Ipv6] {
        let allowed = || usable().filter(|one| family.has(one.at.ip) && (!local || one.distance == Distance::Node));
        let best = allowed().map(rank).min();
        endpoints.extend(allowed().filter(|one| Some(rank(one)) == best).map(|one| one.at));
    }
    Choice { elsewhere: endpoints.is_empty() && usable().next().is_some(), endpoints: endpoints.into_iter().collect() }
}

fn number(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(text: &str) -> Service {
        serde_json::from_str(text).unwrap()
    }

    fn slice(endpoints: &str) -> Arc<EndpointSlice> {
        let text = format!(
            r#"{{"metadata":{{"name":"web-1","namespace":"d"}},"addressType":"IPv4",
               "ports":[{{"name":"http","port":8080,"protocol":"TCP"}}],"endpoints":[{endpoints}]}}"#
        );
        Arc::new(serde_json::from_str(&text).unwrap())
    }

    fn one(spec: &str, endpoints: &str) -> Option<ServicePort> {
        let service = service(&format!(
            r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"name":"http","port":80,"nodePort":30080}}]{spec}}}}}"#
        ));
        let decided = ports(
            &service,
            &[slice(endpoints)],
            &Here { zone: Some("z".into()), ..Here::node("n1") },
            &Protected::default(),
        );
        decided.into_iter().next().map(|(_, port)| port)
    }

    fn ips(choice: &Choice) -> Vec<String> {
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
            let got = one(spec, &endpoints.join(",")).unwrap();
            assert_eq!(
                (ips(&got.inside), ips(&got.outside)),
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
    fn near_endpoints_are_preferred_where_that_is_wished() {
        const NEAR: &str = r#"{"addresses":["10.42.3.2"],"nodeName":"n3","zone":"z"}"#;
        const SIX: &str = r#"{"addresses":["fd42::2"],"nodeName":"n2"}"#;
        let check = |wish: &str, endpoints: &[&str], expect: &str| {
            let got = one(&format!(r#","trafficDistribution":"{wish}""#), &endpoints.join(",")).unwrap();
            assert_eq!(ips(&got.inside).join(" ").replace(":8080", ""), expect, "{wish}");
        };
        check("PreferSameNode", &[A, B, NEAR], "10.42.1.2");
        check("PreferSameNode", &[UNREADY, B, NEAR], "10.42.3.2");
        check("PreferSameZone", &[A, B, NEAR], "10.42.1.2 10.42.3.2");
        check("PreferClose", &[UNREADY, B], "10.42.2.2");
        check("PreferSameNode", &[A, SIX], "10.42.1.2 fd42::2");
    }

    #[test]
    fn clients_are_remembered_unless_a_service_is_vast() {
        let sticky = |endpoints| one(r#","sessionAffinity":"ClientIP""#, &vec![A; endpoints].join(",")).unwrap().sticky;
        assert_eq!([256, 257].map(sticky), [Some(10_800), Some(0)]);
    }

    #[test]
    fn what_is_nowhere_is_refused_and_what_is_elsewhere_is_dropped() {
        assert!(!one("", UNREADY).unwrap().inside.elsewhere);
        let kept = one(r#","externalTrafficPolicy":"Local""#, B).unwrap();
        assert!(kept.outside.elsewhere && kept.keep_client && !kept.inside.elsewhere);
        assert_eq!(kept.node_port, Some(30080));
    }

    #[test]
    fn no_service_takes_over_what_is_not_its_own() {
        let protected = Protected {
            ranges: vec!["10.42.0.0/16".parse().unwrap(), "10.43.0.0/16".parse().unwrap()],
            addresses: [1, 2].map(|n| IpAddr::from([192, 0, 2, n])).into(),
            others: [IpAddr::from([192, 0, 2, 2])].into(),
            assigned: [(8, "d"), (9, "e")].map(|(n, owner)| ([192, 0, 2, n].into(), [owner.into()].into())).into(),
        };
        let check = |ip: &str, named: bool, given: bool| {
            let service = |spec: &str, status: &str| {
                let text = format!(
                    r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"port":80}}]{spec}}}{status}}}"#
                );
                let port = ports(&self::service(&text), &[], &Here::node("n1"), &protected).remove(0).1;
                !port.external_ips.is_empty() || !port.balancer_ips.is_empty()
            };
            let by_spec = service(&format!(r#","externalIPs":["{ip}"]"#), "");
            let by_status = service("", &format!(r#","status":{{"loadBalancer":{{"ingress":[{{"ip":"{ip}"}}]}}}}"#));
            assert_eq!((by_spec, by_status), (named, given), "{ip}");
        };
        check("198.51.100.7", true, true);
        check("192.0.2.8", true, true);
        check("192.0.2.9", false, true);
        check("10.43.0.1", false, false);
        check("10.43.0.10", false, false);
        check("10.42.1.5", false, false);
        check("192.0.2.1", false, true);
        check("192.0.2.2", false, false);
        check("127.0.0.1", false, false);
        check("0.0.0.0", false, false);
        check("224.0.0.1", false, false);
    }

    #[test]
    fn a_load_balancer_gives_the_ports_that_it_names() {
        let check = |ports: &str, expect: bool| {
            let text = format!(
                r#"{{"metadata":{{"name":"web","namespace":"d"}},"spec":{{"clusterIP":"10.43.0.9","ports":[{{"port":80}}],"loadBalancerSourceRanges":["198.51.100.0/24"]}},
                   "status":{{"loadBalancer":{{"ingress":[{{"ip":"192.0.2.1"{ports}}}]}}}}}}"#
            );
            let port = self::ports(&service(&text), &[], &Here::node("n1"), &Protected::default()).remove(0).1;
            assert_eq!((port.balancer_ips.len() == 1, port.allowed.map(|all| all.len())), (expect, Some(1)), "{ports}");
        };
        check("", true);
        check(r#","ports":[]"#, true);
        check(r#","ports":[{"port":80,"protocol":"TCP"}]"#, true);
        check(r#","ports":[{"port":80,"protocol":"UDP"},{"port":81,"protocol":"TCP"}]"#, false);
        check(r#","ports":[{"port":80,"protocol":"TCP","error":"example.com/Taken"}]"#, false);
    }

    #[test]
    fn who_is_named_may_come_to_a_load_balancer_and_nobody_else() {
        let check = |ranges: &str, expect: Option<&[&str]>| {
            let port =
                one(&format!(r#","loadBalancerSourceRanges":{ranges}"#), A).unwrap().of_family(Family::Ipv4).unwrap();
            let allowed = port.allowed.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
            assert_eq!(allowed, expect.map(|all| all.iter().map(ToString::to_string).collect()), "{ranges}");
        };
        check("null", None);
        check("[]", None);
        check(r#"["203.0.113.7/24", " 192.0.2.1/32 "]"#, Some(&["203.0.113.0/24", "192.0.2.1/32"]));
        check(r#"["2001:db8::/64", "203.0.113.0/24"]"#, Some(&["203.0.113.0/24"]));
        check(r#"["2001:db8::/64"]"#, Some(&[]));
    }

    #[test]
    fn headless_and_external_names_have_no_rules() {
        assert_eq!(one(r#","type":"ExternalName","externalName":"x.example""#, A), None);
        let headless =
            service(r#"{"metadata":{"name":"web","namespace":"d"},"spec":{"clusterIP":"None","ports":[{"port":80}]}}"#);
        assert!(ports(&headless, &[], &Here::node("n1"), &Protected::default()).is_empty());
    }

    #[test]
    fn labels_opt_out_of_proxying() {
        for label in NOT_PROXIED {
            let mut web =
                service(r#"{"metadata":{},"spec":{"clusterIP":"10.43.0.9","ports":[{"name":"http","port":80}]}}"#);
            let (labels, mut labelled) = (Some([(label.to_owned(), String::new())].into()), slice(A));
            Arc::make_mut(&mut labelled).metadata.labels.clone_from(&labels);
            let decide =
                |web: &Service| ports(web, &[labelled.clone(), slice(B)], &Here::node("n1"), &Protected::default());
            assert_eq!(ips(&decide(&web)[0].1.inside), ["10.42.2.2:8080"], "{label}");
            web.metadata.labels = labels;
            assert_eq!(decide(&web), [], "{label}");
        }
    }

    #[test]
    fn huge_services_give_bounded_rules() {
        use serde_json::json;
        use skiff_routing::service_limits::EXTERNAL_ENTRIES_MAX;
        let mut seed = 29_u32;
        let mut size = || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            [1, 20, 700, 1000][(seed >> 30) as usize]
        };
        let addresses = |first: u32, count: u32| (0..count).map(move |n| IpAddr::V4((first + n).into()).to_string());
        for [count, named, given, ranges, pods] in
            std::iter::once([700; 5]).chain((0..8).map(|_| [0; 5].map(|_| size())))
        {
            let list: Vec<_> = (1..=count).map(|n| json!({"name": format!("p{n}"), "port": n})).collect();
            let spec = json!({"clusterIP": "10.43.0.9", "ports": list, "externalIPs": addresses(0xc612_0000, named).collect::<Vec<_>>(),
                "loadBalancerSourceRanges": addresses(0xc613_0000, ranges).map(|ip| ip + "/32").collect::<Vec<_>>()});
            let status: Vec<_> = addresses(0xc612_8000, given).map(|ip| json!({"ip": ip})).collect();
            let web = json!({"metadata": {}, "spec": spec, "status": {"loadBalancer": {"ingress": status}}});
            let pods: Vec<_> = addresses(0x0a2a_0000, pods).map(|ip| json!({"addresses": [ip]})).collect();
            let slice = json!({"metadata": {}, "addressType": "IPv4", "ports": list, "endpoints": pods});
            let slices = [Arc::new(serde_json::from_value(slice).unwrap())];
            let all = ports(&service(&web.to_string()), &slices, &Here::node("n1"), &Protected::default());
            let sum = |of: fn(&ServicePort) -> usize| all.iter().map(|(_, port)| of(port)).sum::<usize>();
            let expect =
                |list: u32| Some((count * list) as usize).filter(|all| *all <= EXTERNAL_ENTRIES_MAX).unwrap_or(0);
            let found = [sum(|port| port.external_ips.len()), sum(|port| port.balancer_ips.len())];
            assert_eq!(found, [expect(named), expect(given)]);
            assert_eq!(sum(|port| port.allowed.as_ref().unwrap().len()), expect(ranges));
            assert!(sum(|port| port.inside.endpoints.len()) <= ENDPOINT_ENTRIES_MAX);
            assert!(sum(|port| usize::from(port.outside.endpoints.len() > 16)) <= 512, "nftables maps");
            assert_eq!(sum(|port| port.inside.endpoints.len().min(1)), count as usize, "the cluster IP keeps working");
        }
    }
}

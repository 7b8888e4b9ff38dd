//! What a node should do with traffic to services, decided from Services and EndpointSlices.
//!
//! The rules of choice are Kubernetes' ("Virtual IPs and Service Proxies" in its reference): endpoints that are ready; when there is none, those
//! that still serve while they terminate; a `Local` traffic policy keeps to endpoints on this node, and drops when it has none here.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service, ServicePort as SpecPort};
use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointSlice};

use skiff_netlink::Cidr;
use skiff_netlink::nft::Family;

use crate::config::Protocol;

/// Clients are remembered for services with so many endpoints times ports at most: each is a set in every node's kernel.
const REMEMBERED_MAX: usize = 256;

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
        for gone in known.iter().filter(|key| !ports.iter().any(|(kept, _)| kept == *key)) {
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
/// external addresses that are `protected` are left out.
pub fn ports(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    here: &Here,
    protected: &Protected,
) -> Vec<(PortKey, ServicePort)> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let cluster_ips = cluster_ips(service);
    if spec.type_.as_deref() == Some("ExternalName") || cluster_ips.is_empty() {
        return Vec::new();
    }
    let external_ips: Vec<_> = external_ips(service).filter(|ip| protected.leaves(*ip, false)).collect();
    let allowed = spec.load_balancer_source_ranges.as_deref().and_then(allowed);
    let keep_client = spec.external_traffic_policy.as_deref() == Some("Local");
    let inside_local = spec.internal_traffic_policy.as_deref() == Some("Local");
    let seconds = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
    let sticky =
        (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| seconds.unwrap_or(10_800).unsigned_abs());
    let endpoints: usize = slices.iter().map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len)).sum();
    let is_vast = endpoints * spec.ports.as_ref().map_or(0, Vec::len) > REMEMBERED_MAX;
    let sticky = sticky.map(|seconds| if is_vast { 0 } else { seconds });
    let preferred = match spec.traffic_distribution.as_deref() {
        Some("PreferSameNode") => Distance::Node,
        Some("PreferSameZone" | "PreferClose") => Distance::Zone,
        _ => Distance::Cluster,
    };
    spec.ports
        .iter()
        .flatten()
        .filter_map(|port| {
            let protocol = Protocol::named(port.protocol.as_deref())?;
            let key = PortKey {
                namespace: service.metadata.namespace.clone().unwrap_or_default(),
                service: service.metadata.name.clone().unwrap_or_default(),
                protocol,
                port: number(port.port)?,
            };
            let candidates = candidates(slices, port, protocol, here);
            let given = balancer_ips(service, port.port, protocol).filter(|ip| protected.leaves(*ip, true));
            let decided = ServicePort {
                cluster_ips: cluster_ips.clone(),
                external_ips: external_ips.clone(),
                balancer_ips: given.collect(),
                allowed: allowed.clone(),
                node_port: port.node_port.and_then(number),
                sticky,
                inside: choose(&candidates, inside_local, preferred),
                outside: choose(&candidates, keep_client, preferred),
                keep_client,
            };
            Some((key, decided))
        })
        .collect()
}

/// Who may come to a load balancer; None where no range is named.
fn allowed(ranges: &[String]) -> Option<Vec<Cidr>> {
    (!ranges.is_empty()).then(|| ranges.iter().filter_map(|range| Cidr::lenient(range)).collect())
}

/// The port at which load balancers ask whether this node has endpoints of a service (`healthCheckNodePort`), and how many ready ones it has.
pub fn health(service: &Service, slices: &[Arc<EndpointSlice>], here: &Here) -> Option<(u16, usize)> {
    // Earlier servers took any number here: no Service gets a port of the machine by that.
    let port =
        number(service.spec.as_ref()?.health_check_node_port?).filter(|port| (30_000..=32_767).contains(port))?;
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

/// The addresses of a load balancer for which a node may answer.
pub fn announceable(service: &Service, protected: &Protected) -> Vec<IpAddr> {
    balancer(service)
        .filter_map(|given| given.ip.as_ref()?.parse().ok())
        .filter(|ip| protected.leaves(*ip, false))
        .collect()
}

/// The addresses at which a load balancer has a port of a service. One that names no ports has them all.
fn balancer_ips(service: &Service, port: i32, protocol: Protocol) -> impl Iterator<Item = IpAddr> {
    let has_port = move |given: &&LoadBalancerIngress| {
        let is_it = |status: &PortStatus| {
            status.port == port && status.error.is_none() && Protocol::named(Some(&status.protocol)) == Some(protocol)
        };
        given.ports.as_ref().is_none_or(|ports| ports.is_empty() || ports.iter().any(is_it))
    };
    balancer(service).filter(has_port).filter_map(|given| given.ip.as_ref()?.parse().ok())
}

/// Where a connection to a port of a service may be sent, for who goes there without its address.
pub fn endpoints(port: &SpecPort, slices: &[Arc<EndpointSlice>]) -> Vec<Endpoint> {
    let Some(protocol) = Protocol::named(port.protocol.as_deref()) else { return Vec::new() };
    let all = choose(&candidates(slices, port, protocol, &Here::default()), false, Distance::Cluster).endpoints;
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

struct Candidate {
    at: Endpoint,
    ready: bool,
    serving: bool,
    terminating: bool,
    distance: Distance,
}

fn candidates(slices: &[Arc<EndpointSlice>], port: &SpecPort, protocol: Protocol, here: &Here) -> Vec<Candidate> {
    let wanted = port.name.as_deref().unwrap_or_default();
    let mut found = Vec::new();
    for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
        let ports = slice.ports.iter().flatten().filter(|offered| {
            offered.name.as_deref().unwrap_or_default() == wanted
                && Protocol::named(offered.protocol.as_deref()) == Some(protocol)
        });
        for at in ports.filter_map(|offered| offered.port.and_then(number)) {
            for endpoint in slice.endpoints.iter().flatten() {
                found.extend(candidate(endpoint, at, here));
            }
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
}

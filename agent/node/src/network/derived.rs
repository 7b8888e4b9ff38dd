//! Desired network state of the node (Service rules, NetworkPolicy isolation and routes), derived from the agent's
//! cached API objects (`Tables`).
//!
//! Updates are incremental: the diff between the previous and current tables selects the services and nodes to
//! recompute. The result depends only on the current tables, not on the order of changes.

use super::external::{self, InternalAddresses};
use super::isolation::{NamespaceEvaluator, PodTraits};
use super::proxies::{self, NodeProxy};
use crate::tables::Tables;
use k8s_openapi::api::core::v1::{Node, Pod};
use skiff_daemon::supervise;
use skiff_network::policies::state::{Member, Policies};
use skiff_network::{Cidr, Peer, ProtectedAddresses, ServiceState, rules};
use skiff_objects::node_labels::CONTROL_PLANE;
use skiff_pods::{Key, PodEvent};
use skiff_proto::tunnels::TunnelReport;
use skiff_routing::encryption::Order;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

const API_SERVICE: (&str, &str) = ("default", "kubernetes");

/// The node's desired network state, updated incrementally from the tables.
pub struct DerivedNetworkState {
    local_node: rules::LocalNode,
    /// The tables that were last applied.
    applied: Tables,
    nodes: BTreeMap<String, NodeAddresses>,
    servers: Vec<IpAddr>,
    /// Addresses that no Service may claim: the cluster's ranges, nodes and servers.
    protected: ProtectedAddresses,
    /// The addresses of this node, and of it and the servers that share its network.
    own_addresses: InternalAddresses,
    nearby_addresses: InternalAddresses,
    pub rules: ServiceState,
    /// By Service: the addresses that this node announces on its L2 segment.
    pub announced: BTreeMap<Key, Vec<IpAddr>>,
    /// NetworkPolicy state for this node's pods.
    pub policies: Policies,
    /// By pod uid: a warning for each pod whose policies are over a limit.
    pub policy_warnings: BTreeMap<String, PodEvent>,
    /// By Service: the addresses in its load balancer's status.
    assigned: BTreeMap<Key, Vec<IpAddr>>,
    /// The other nodes.
    pub peers: Arc<Vec<Peer>>,
    proxies: Arc<[NodeProxy]>,
    /// The strongest order on any Node.
    pub encryption: Option<Order>,
    /// Whether some servers have a node, and each of those has a WireGuard key.
    pub do_servers_encrypt: bool,
}

/// A node's addresses and pod ranges.
#[derive(Debug, PartialEq)]
struct NodeAddresses {
    addresses: Vec<IpAddr>,
    /// `None` until the node has a pod CIDR.
    peer: Option<Peer>,
    tunnels: Option<TunnelReport>,
    proxies: Vec<NodeProxy>,
    is_server: bool,
    encryption: Option<Order>,
}

impl NodeAddresses {
    fn of(node: &Node) -> NodeAddresses {
        let addresses = || node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let of_type = |kind: &str| {
            addresses().filter(|address| address.type_ == kind).flat_map(|address| address.address.parse()).collect()
        };
        let tunnels = TunnelReport::of(node.metadata.annotations.as_ref());
        let peer = || {
            let spec = node.spec.as_ref()?;
            let ranges = spec.pod_cidrs.as_deref().unwrap_or(spec.pod_cidr.as_slice());
            let peer = Peer {
                name: node.metadata.name.clone()?,
                node_ips: of_type("InternalIP"),
                external_ips: of_type("ExternalIP"),
                pod_cidrs: ranges.iter().flat_map(|range| range.parse()).collect(),
                key: super::encryption::key_of(node),
                reaches: tunnels.as_ref().map(|report| report.peers.keys().cloned().collect()),
                relay_turns: tunnels.as_ref().map(|report| report.relay_turns.clone()).unwrap_or_default(),
            };
            (!peer.node_ips.is_empty() && !peer.pod_cidrs.is_empty()).then_some(peer)
        };
        NodeAddresses {
            addresses: addresses().filter_map(|address| address.address.parse().ok()).collect(),
            peer: peer(),
            proxies: proxies::of_node(node),
            tunnels,
            encryption: Order::of(node),
            is_server: node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(CONTROL_PLANE)),
        }
    }
}

fn do_servers_encrypt<'n>(nodes: impl Iterator<Item = &'n NodeAddresses>, server_ips: &[IpAddr]) -> bool {
    let of_servers = nodes.filter(|node| node.addresses.iter().any(|ip| server_ips.contains(ip)));
    let mut servers = of_servers.filter_map(|node| node.peer.as_ref()).peekable();

    servers.peek().is_some() && servers.all(|server| server.key.is_some())
}

impl DerivedNetworkState {
    /// Creates an empty state. `ranges` are the cluster's CIDRs.
    pub fn new(node: String, ranges: Vec<Cidr>) -> DerivedNetworkState {
        DerivedNetworkState {
            local_node: rules::LocalNode { node, zone: None },
            announced: BTreeMap::new(),
            applied: Tables::default(),
            nodes: BTreeMap::new(),
            servers: Vec::new(),
            protected: ProtectedAddresses { ranges, ..ProtectedAddresses::default() },
            own_addresses: InternalAddresses::new(),
            nearby_addresses: InternalAddresses::new(),
            rules: ServiceState::default(),
            policies: Policies::default(),
            policy_warnings: BTreeMap::new(),
            assigned: BTreeMap::new(),
            peers: Arc::default(),
            proxies: Arc::default(),
            encryption: None,
            do_servers_encrypt: false,
        }
    }

    /// Updates the state from the current tables and server addresses.
    pub fn update(&mut self, tables: &Tables, servers: &[IpAddr]) {
        self.update_projects(tables);
        let mut services = self.applied.services_changed(tables);
        let is_reassigned = self.update_assignments(tables, &services);
        let earlier_proxies = self.proxies.clone();
        let have_nodes_changed = self.update_nodes(tables, servers);
        self.update_policies(tables, !Arc::ptr_eq(&earlier_proxies, &self.proxies));
        if have_nodes_changed || is_reassigned {
            let is_external = |service: &&Key| {
                tables.desired.services.get(service).is_some_and(|service| rules::is_external(service))
            };
            services.extend(tables.desired.services.keys().filter(is_external).cloned());
            services.insert((API_SERVICE.0.into(), API_SERVICE.1.into()));
        }

        let own_node = tables.nodes.get(&(String::new(), self.local_node.node.clone()));
        let zone = own_node.and_then(|node| node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone"));
        if self.local_node.zone.as_ref() != zone {
            self.local_node.zone = zone.cloned();
            services.extend(tables.desired.services.keys().cloned());
        }

        for key in &services {
            // A malformed Service must not block the others.
            let _ =
                supervise::catch_panic("service", &format!("{}/{}", key.0, key.1), || self.update_service(key, tables));
        }

        self.applied = tables.clone();
    }

    fn update_service(&mut self, key: &Key, tables: &Tables) {
        let (namespace, name) = key;
        let service = tables.desired.services.get(key);
        let slices = tables.slices_of(key);
        let ports = service.map(|service| rules::ports(service, &slices, &self.local_node, &self.protected));
        let mut ports = ports.unwrap_or_default();
        for (_, port) in &mut ports {
            external::add_internal_balancer_ips(port, &self.own_addresses);
            if (namespace.as_str(), name.as_str()) == API_SERVICE {
                external::prefer_internal_endpoints(port, &self.nearby_addresses);
            }
        }

        self.rules.set(namespace, name, ports);
        let translation = service.and_then(|service| rules::translation(service, &slices));
        self.rules.all_ports.set(key, translation);

        match service.filter(|service| skiff_objects::ingress::announcer(service) == Some(&self.local_node.node)) {
            Some(service) => self.announced.insert(key.clone(), rules::announceable(service, &self.protected)),
            None => self.announced.remove(key),
        };
    }

    fn update_projects(&mut self, tables: &Tables) {
        for (_, old, new) in self.applied.desired.pods.differences(&tables.desired.pods) {
            if let Some(old) = old {
                self.rules.all_ports.set_pod(uid(old), None);
            }
            if let Some(new) = new {
                self.rules.all_ports.set_pod(uid(new), Some(&new.metadata));
            }
        }
    }

    fn update_policies(&mut self, tables: &Tables, have_proxies_changed: bool) {
        let applied = self.applied.clone();
        for ((group, _), before, after) in applied.peers.differences(&tables.peers) {
            self.policies.change_group(group, &members(before), &members(after));
        }

        let before = &applied.desired.pods;
        let after = &tables.desired.pods;
        let policies = applied.policies.differences(&tables.policies);
        let mut namespaces: BTreeSet<&str> = policies.map(|((namespace, _), ..)| namespace.as_str()).collect();
        if have_proxies_changed {
            namespaces.extend(tables.policies.keys().map(|(namespace, _)| namespace.as_str()));
        }

        let input = |pod: &Arc<Pod>| (uid(pod).to_owned(), PodTraits::of(pod));
        for ((namespace, _), old, new) in before.differences(after) {
            if old.map(input) != new.map(input) {
                namespaces.insert(namespace);
                if let Some(old) = old {
                    self.policies.set_pod(uid(old), None);
                    self.policy_warnings.remove(uid(old));
                }
            }
        }

        // The pods of a namespace share its limit, so they are evaluated together, oldest first.
        let proxies = self.proxies.clone();
        for name in namespaces {
            let mut namespace =
                NamespaceEvaluator::new(tables.policies.namespace(name).map(|policy| &**policy).collect(), &proxies);
            let mut pods: Vec<_> = after.namespace(name).collect();
            pods.sort_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|timestamp| timestamp.0));
            for pod in pods {
                self.isolate(&mut namespace, pod);
            }
        }
    }

    fn isolate(&mut self, policies: &mut NamespaceEvaluator<'_>, pod: &Pod) {
        let [namespace, name] =
            [&pod.metadata.namespace, &pod.metadata.name].map(|text| text.clone().unwrap_or_default());
        let decision = supervise::catch_panic("pod", &format!("{namespace}/{name}"), || {
            Some(policies.decide(&PodTraits::of(pod)?))
        });

        // If evaluation fails, the pod's traffic is denied.
        let (isolation, problem) = decision.ok().flatten().unzip();
        self.policies.set_pod(uid(pod), isolation);
        self.policy_warnings.remove(uid(pod));

        if let Some(message) = problem.flatten() {
            let reason = "NetworkPolicyTooLarge".into();
            let api_uid = pod.metadata.uid.clone().unwrap_or_default();
            let event =
                PodEvent { namespace, name, uid: api_uid, warning: true, reason, message, ..PodEvent::default() };
            self.policy_warnings.insert(uid(pod).to_owned(), event);
        }
    }

    /// Returns true if load balancer addresses changed.
    fn update_assignments(&mut self, tables: &Tables, changed: &BTreeSet<Key>) -> bool {
        let mut has_changed = false;
        for key in changed {
            let ips: Vec<_> =
                tables.desired.services.get(key).into_iter().flat_map(|service| rules::assigned_ips(service)).collect();
            let previous_ips = self.assigned.remove(key).unwrap_or_default();
            has_changed |= previous_ips != ips;
            if !ips.is_empty() {
                self.assigned.insert(key.clone(), ips);
            }
        }

        if has_changed {
            self.protected.assigned.clear();
            for ((namespace, _), ip) in self.assigned.iter().flat_map(|(key, ips)| ips.iter().map(move |ip| (key, ip)))
            {
                self.protected.assigned.entry(*ip).or_default().insert(namespace.clone());
            }
        }
        has_changed
    }

    /// Returns true if the protected or the translated addresses changed.
    fn update_nodes(&mut self, tables: &Tables, servers: &[IpAddr]) -> bool {
        let mut has_moved = false;
        for ((_, name), _, after) in self.applied.nodes.differences(&tables.nodes) {
            let node_addresses = after.map(|node| NodeAddresses::of(node));
            if self.nodes.get(name) != node_addresses.as_ref() {
                has_moved = true;
                match node_addresses {
                    Some(node_addresses) => {
                        self.nodes.insert(name.clone(), node_addresses);
                    }
                    None => {
                        self.nodes.remove(name);
                    }
                }
            }
        }

        if has_moved {
            self.encryption = self.nodes.values().filter_map(|node| node.encryption).max();
            let others = self.nodes.iter().filter(|(name, _)| **name != self.local_node.node);
            self.peers = Arc::new(others.filter_map(|(_, node_addresses)| node_addresses.peer.clone()).collect());

            let proxies: Arc<[_]> = self.nodes.values().flat_map(|node| node.proxies.iter().cloned()).collect();
            if proxies != self.proxies {
                self.proxies = proxies;
            }
        }

        if !has_moved && self.servers == servers {
            return false;
        }
        self.do_servers_encrypt = do_servers_encrypt(self.nodes.values(), servers);

        self.servers = servers.to_vec();
        let nodes = self.nodes.values().flat_map(|node_addresses| node_addresses.addresses.iter());
        let addresses = nodes.chain(servers).copied().collect();
        let others = self.nodes.iter().filter(|(name, _)| **name != self.local_node.node);
        let others = others.flat_map(|(_, node_addresses)| node_addresses.addresses.iter().copied());
        // A node behind another router may have this node's address.
        let own = self.nodes.get(&self.local_node.node).map_or(&[][..], |node_addresses| &node_addresses.addresses);
        let others = others.filter(|ip| !own.contains(ip)).collect();

        let protected = ProtectedAddresses { addresses, others, ..self.protected.clone() };
        let has_changed = protected != self.protected;
        self.protected = protected;
        self.update_translations() || has_changed
    }

    /// Returns true if they changed. Without a report of its tunnels, a node shares a network with all others.
    fn update_translations(&mut self) -> bool {
        let own_node = self.nodes.get(&self.local_node.node);
        let report = own_node.and_then(|node| node.tunnels.as_ref());
        let pairs = |peer: &Peer| external::pairs(&peer.node_ips, &peer.external_ips);

        let own = own_node.and_then(|node| node.peer.as_ref()).map(pairs).unwrap_or_default();
        // Any node can report a server's address as its external one, but only a server can give its Node the role.
        let servers = self.peers.iter().filter(|peer| self.nodes.get(&peer.name).is_some_and(|node| node.is_server));
        let neighbours = servers.filter(|peer| report.is_none_or(|report| report.is_on_lan(&peer.name)));
        let nearby: InternalAddresses = neighbours.flat_map(pairs).chain(own.clone()).collect();

        let has_changed = own != self.own_addresses || nearby != self.nearby_addresses;
        self.own_addresses = own;
        self.nearby_addresses = nearby;
        has_changed
    }
}

fn uid(pod: &Pod) -> &str {
    crate::pods::mirror::local_uid(pod)
}

fn members(part: Option<&Arc<Vec<String>>>) -> BTreeSet<Member> {
    part.into_iter().flat_map(|part| part.iter()).filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::{DataPlaneState, Update};
    use skiff_json::{Value, json};
    use skiff_objects::ingress::PORTS;
    use skiff_proto::fleet::Object;

    fn object(resource: &str, namespace: &str, name: &str, json: Option<&Value>) -> Object {
        Object {
            resource: resource.into(),
            namespace: namespace.into(),
            name: name.into(),
            json: json.map(|json| json.to_string().into_bytes()).unwrap_or_default().into(),
            ..Object::default()
        }
    }

    fn empty() -> DerivedNetworkState {
        DerivedNetworkState::new("n0".into(), vec!["10.42.0.0/15".parse().unwrap()])
    }

    /// A deterministic pseudo-random generator.
    fn rng(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut random = skiff_test_support::Random::new(seed);
        move |end| random.below(end)
    }

    /// Generates an object from a small name space, so that Services collide on addresses and ports, slices change
    /// owners, and pods belong to several Services.
    fn random_object(rng: &mut impl FnMut(u64) -> u64) -> (&'static str, &'static str, String, Value) {
        let namespace = ["a", "b"][rng(2) as usize];
        match rng(11) {
            0 | 1 => {
                let name = format!("s{}", rng(4));
                let ports = json!([{"name": "p", "port": 80 + rng(2), "nodePort": 30000 + rng(3)}]);
                let spec = match rng(4) {
                    0 => json!({"clusterIP": "None", "ports": ports}),
                    1 => json!({"type": "ExternalName", "externalName": "example.com"}),
                    2 => json!({"clusterIP": format!("10.43.0.{}", rng(5)), "ports": ports,
                        "externalIPs": [format!("192.0.2.{}", rng(5))]}),
                    _ => json!({"clusterIP": format!("10.43.0.{}", rng(5)), "ports": ports}),
                };
                let metadata = json!({"name": name, "namespace": namespace});
                let status = json!({"loadBalancer": {"ingress": [{"ip": format!("192.0.2.{}", rng(9))}]}});
                ("services", namespace, name, json!({"metadata": metadata, "spec": spec, "status": status}))
            }
            2 | 3 => {
                let endpoint = |n| json!({"addresses": [format!("10.42.0.{n}")], "conditions": {"ready": n % 3 != 0}});
                let endpoints: Vec<_> = (0..rng(4)).map(|_| endpoint(rng(6))).collect();
                let labels = json!({"kubernetes.io/service-name": format!("s{}", rng(4))});
                let slice = json!({"metadata": {"labels": labels}, "addressType": "IPv4", "endpoints": endpoints,
                    "ports": [{"name": "p", "port": 8080}]});
                ("endpointslices", namespace, format!("x{}", rng(5)), slice)
            }
            4 | 5 => {
                let name = format!("p{}", rng(4));
                let uid = format!("{namespace}/{name}/{}", rng(3));
                let metadata = json!({"namespace": namespace, "uid": uid, "labels": {"l": rng(3).to_string()}});
                let ports = json!([{"name": "http", "containerPort": 80 + rng(2)}]);
                let spec = json!({"hostNetwork": rng(5) == 0, "containers": [{"name": "c", "ports": ports}]});
                ("pods", namespace, name, json!({"metadata": metadata, "spec": spec}))
            }
            6 => {
                let labels = |n: u64| json!({"matchLabels": {"l": n.to_string()}});
                let ingress = json!([{"from": [{"podSelector": labels(rng(3))}], "ports": [{"port": "http"}]}]);
                let spec = json!({"podSelector": labels(rng(3)), "policyTypes": ["Ingress"], "ingress": ingress});
                let policy = json!({"metadata": {"namespace": namespace}, "spec": spec});
                ("networkpolicies", namespace, format!("y{}", rng(4)), policy)
            }
            7 => {
                let part: Vec<_> = (0..1 + rng(3)).map(|_| format!("10.42.0.{}", rng(6))).collect();
                ("peers", ["g", "h"][rng(2) as usize], format!("n{}", rng(3)), json!(part))
            }
            8 => {
                let port = if rng(2) == 0 { json!({"name": "p"}) } else { json!({"number": 80}) };
                let backend = json!({"service": {"name": format!("s{}", rng(4)), "port": port}});
                let path = json!({"path": format!("/{}", rng(2)), "pathType": "Prefix", "backend": backend});
                let rules = json!([{"host": format!("h{}", rng(2)), "http": {"paths": [path]}}]);
                let spec = json!({"rules": rules, "tls": [{"secretName": format!("t{}", rng(2))}]});
                let name = format!("i{}", rng(3));
                let metadata = json!({"name": name, "namespace": namespace});
                ("ingresses", namespace, name, json!({"metadata": metadata, "spec": spec}))
            }
            9 => {
                let data = if rng(2) == 0 { json!({"tls.crt": "eA==", "tls.key": "eA=="}) } else { json!({}) };
                ("secrets", namespace, format!("t{}", rng(2)), json!({"metadata": {}, "data": data}))
            }
            _ => {
                let name = format!("n{}", rng(3));
                let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{}", rng(5))}]);
                let spec = if rng(3) == 0 { json!({}) } else { json!({"podCIDR": format!("10.42.{}.0/24", rng(3))}) };
                let ports = if rng(4) == 0 { "" } else { "80,443" };
                let metadata = json!({"name": name, "annotations": {PORTS: ports}});
                let node = json!({"metadata": metadata, "spec": spec, "status": {"addresses": addresses}});
                ("nodes", "", name, node)
            }
        }
    }

    /// After any sequence of changes, the incremental state equals a full rebuild.
    #[test]
    fn incremental_state_matches_full_rebuild() {
        for seed in 0..12 {
            let mut random = rng(seed);
            let mut tables = Tables::default();
            let mut incremental = empty();
            let mut servers = Vec::new();
            // The data plane process is updated by deltas.
            let new_data_plane = || DataPlaneState::new("n0".into(), "cluster.local", IpAddr::from([10, 43, 0, 10]));
            let mut streamed = new_data_plane();
            let mut sent = None;
            let mut stored: BTreeMap<(&str, &str, String), Value> = BTreeMap::new();

            for step in 0..100 {
                let mut delta = Vec::new();
                for _ in 0..random(3) {
                    let (resource, namespace, name, value) = random_object(&mut random);
                    let is_deleted = random(4) == 0;
                    delta.push(object(resource, namespace, &name, (!is_deleted).then_some(&value)));
                    match is_deleted {
                        true => drop(stored.remove(&(resource, namespace, name))),
                        false => drop(stored.insert((resource, namespace, name), value)),
                    }
                }

                let all: Vec<_> = stored
                    .iter()
                    .map(|((resource, namespace, name), value)| object(resource, namespace, name, Some(value)))
                    .collect();
                match random(10) {
                    0 => tables.apply(&all, step, true),
                    _ => tables.apply(&delta, step, false),
                }
                if random(10) == 0 {
                    servers = vec![IpAddr::from([192, 0, 2, random(5) as u8])];
                }

                // Intermediate states may be skipped.
                if random(3) == 0 {
                    continue;
                }
                incremental.update(&tables, &servers);

                let mut snapshot = Tables::default();
                let mut rebuilt = empty();
                snapshot.apply(&all, step, true);
                rebuilt.update(&snapshot, &servers);

                let at = format!("seed {seed}, step {step}");
                assert_eq!(incremental.rules, rebuilt.rules, "{at}");
                assert_eq!(incremental.peers, rebuilt.peers, "{at}");
                assert_eq!(incremental.policies, rebuilt.policies, "{at}");

                streamed.apply(&Update::between(sent.replace(tables.clone()).as_ref(), &tables));
                let mut direct = new_data_plane();
                direct.apply(&Update { objects: all, is_snapshot: true, ..Update::default() });
                // Filters are compared by identity.
                direct.ingress.auth_filter.clone_from(&streamed.ingress.auth_filter);
                assert_eq!((&streamed.ingress, &streamed.zone), (&direct.ingress, &direct.zone), "{at}");
            }
        }
    }

    #[test]
    fn external_ip_yields_to_a_load_balancer_of_another_namespace() {
        let mut tables = Tables::default();
        let mut derived = empty();
        let spec = json!({"clusterIP": "10.43.0.1", "ports": [{"port": 80}], "externalIPs": ["198.51.100.1"]});
        let claimant = json!({"metadata": {"namespace": "a", "name": "s"}, "spec": spec});
        let balancer = json!({"metadata": {}, "status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}}});

        for (namespace, service, expected) in [("a", Some(&claimant), 1), ("b", Some(&balancer), 0), ("b", None, 1)] {
            tables.apply(&[object("services", namespace, "s", service)], 1, false);
            derived.update(&tables, &[]);
            let none = ServiceState::default();
            assert_eq!(none.differences(&derived.rules).next().unwrap().1.unwrap().external_ips.len(), expected);
        }
    }
}

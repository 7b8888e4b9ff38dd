//! Resolves conflicts among Gateway listeners, which must be distinct by address, port and host.
//!
//! The older listener wins, and no other namespace gets a host that it covers, except through ListenerSets. Listeners
//! that were added to one object together have no order, so all that conflict are rejected, as the reference requires.

use super::super::has_address;
use super::super::ports::all_nodes_split_ports;
use super::listeners::Gateway;
use super::references::parent;
use super::verdict::{Fault, claim_times};
use skiff_json::Value;
use skiff_routing::ownership::wildcards_over;
use skiff_routing::{Listener, Socket, Transport};
use skiff_types::meta::list_at;
use skiff_view::{Document, Key, View};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Each port is a socket on every node.
const PORTS_MAX: usize = 256;
/// The ports that one namespace may be the first to open. A listener that is already accepted keeps its port.
const PORTS_PER_NAMESPACE_MAX: usize = PORTS_MAX / 2;

/// The addresses on which a Gateway listens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope<'v> {
    AllNodes,
    Nodes(BTreeSet<&'v str>),
    /// Those of this Gateway alone.
    Dedicated(String),
}

impl<'v> Scope<'v> {
    fn of(view: &'v View, gateway: &Gateway<'_>) -> Scope<'v> {
        if let Some(name) = gateway.dedicated() {
            return Scope::Dedicated(name);
        }

        let nodes_at = |ip: &IpAddr| -> Vec<_> {
            let nodes = view.nodes.iter().filter(|(_, node)| has_address(node, &ip.to_string()));
            nodes.map(|(key, _)| key.name.as_str()).collect()
        };
        let by_address: Vec<_> = gateway.settings.addresses.iter().map(nodes_at).collect();

        // Any server can hold the virtual IP. COMPAT(0.5): those agents would merge the routes of two such Gateways.
        if by_address.is_empty() || by_address.iter().any(Vec::is_empty) || !all_nodes_split_ports(view) {
            return Scope::AllNodes;
        }
        Scope::Nodes(by_address.into_iter().flatten().collect())
    }

    fn overlaps(&self, other: &Scope<'v>) -> bool {
        match (self, other) {
            (Scope::Dedicated(_), _) | (_, Scope::Dedicated(_)) => self == other,
            (Scope::Nodes(own), Scope::Nodes(others)) => !own.is_disjoint(others),
            _ => true,
        }
    }
}

/// The object that has a listener, and its Gateway.
#[derive(Clone, Copy)]
struct Owner<'v> {
    object: &'v Document,
    gateway: &'v Document,
}

/// The listeners that were granted one port of the same addresses.
struct PortOwners<'v> {
    transport: Transport,
    first: Owner<'v>,
    hosts: BTreeMap<String, Owner<'v>>,
}

#[derive(Clone, Copy)]
enum Conflict {
    Protocol,
    Hostname,
}

/// A listener's precedence. Fields are compared in order, and the least wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    since: i64,
    /// Times are in seconds, and a listener that is in use must not yield to one of the same second.
    is_new: bool,
    gateway_index: usize,
}

struct Grants<'v> {
    view: &'v View,
    ports: BTreeMap<Socket, BTreeMap<Scope<'v>, PortOwners<'v>>>,
    /// The ports of the accepted listeners and of those granted since, and how many each namespace was first to open.
    opened: BTreeSet<Socket>,
    opened_by: BTreeMap<&'v str, usize>,
    /// When a route to each Gateway first named each host.
    routed_hosts: OnceCell<BTreeMap<Key, BTreeMap<&'v str, i64>>>,
}

/// `gateways` are oldest first.
pub fn resolve<'v>(view: &'v View, gateways: &mut [Gateway<'v>]) {
    let mut ranks = BTreeMap::<Rank, Vec<(usize, Listener)>>::new();
    for (gateway_index, gateway) in gateways.iter().enumerate() {
        for (index, listener) in gateway.listeners.iter().enumerate() {
            let Ok(served) = &listener.served else { continue };
            let rank = Rank { since: served.since, is_new: !listener.was_accepted, gateway_index };
            ranks.entry(rank).or_default().push((index, served.clone()));
        }
    }

    let mut grants = Grants {
        view,
        ports: BTreeMap::new(),
        opened: BTreeSet::new(),
        opened_by: BTreeMap::new(),
        routed_hosts: OnceCell::new(),
    };
    for (rank, candidates) in ranks.iter().filter(|(rank, _)| !rank.is_new) {
        for (_, listener) in candidates {
            grants.open(listener.socket(), gateways[rank.gateway_index].object);
        }
    }

    for (rank, candidates) in ranks {
        grants.admit(&mut gateways[rank.gateway_index], candidates);
    }
}

impl<'v> Grants<'v> {
    /// Grants or rejects the listeners of one rank.
    fn admit(&mut self, gateway: &mut Gateway<'v>, candidates: Vec<(usize, Listener)>) {
        let claimant = Owner { object: gateway.object, gateway: gateway.gateway };
        let scope = Scope::of(self.view, gateway);

        let mut remaining = Vec::new();
        for (index, candidate) in candidates {
            let scopes = self.ports.get(&candidate.socket()).into_iter().flatten();
            let mut ports = scopes.filter(|(other, _)| other.overlaps(&scope));
            match ports.find_map(|(_, port)| self.conflict_with_older(port, claimant, &candidate)) {
                Some((conflict, owner)) => {
                    gateway.listeners[index].is_displaced = !std::ptr::eq(owner.gateway, claimant.gateway);
                    gateway.listeners[index].reject(conflict.fault(owner, claimant, candidate.socket()));
                }
                None => remaining.push((index, candidate)),
            }
        }

        for (index, candidate) in &remaining {
            let socket = candidate.socket();
            let mut siblings = remaining.iter().filter(|(other, _)| other != index);
            if let Some(conflict) = siblings.find_map(|(_, sibling)| Conflict::between(sibling, candidate)) {
                gateway.listeners[*index].reject(conflict.fault(claimant, claimant, socket));
            } else if let Some(message) = self.shortage(socket, claimant.object) {
                gateway.listeners[*index].reject(Fault { reason: "PortUnavailable", message });
            } else {
                self.open(socket, claimant.object);
                let unused =
                    PortOwners { transport: candidate.protocol.transport(), first: claimant, hosts: BTreeMap::new() };
                let port = self.ports.entry(socket).or_default().entry(scope.clone()).or_insert(unused);
                port.hosts.insert(candidate.host.clone(), claimant);
            }
        }
    }

    fn open(&mut self, socket: Socket, object: &'v Document) {
        if self.opened.insert(socket) {
            *self.opened_by.entry(namespace(object)).or_default() += 1;
        }
    }

    /// Why `object` may not open a further port.
    fn shortage(&self, socket: Socket, object: &Document) -> Option<String> {
        if self.ports.len() >= PORTS_MAX && !self.ports.contains_key(&socket) {
            return Some(format!("Gateways already use the maximum of {PORTS_MAX} ports; share one of them"));
        }

        let has_its_share =
            self.opened_by.get(namespace(object)).is_some_and(|count| *count >= PORTS_PER_NAMESPACE_MAX);
        (has_its_share && !self.opened.contains(&socket)).then(|| {
            format!("this namespace's Gateways already use their {PORTS_PER_NAMESPACE_MAX} ports; share one of them")
        })
    }

    fn conflict_with_older(
        &self,
        port: &PortOwners<'v>,
        claimant: Owner<'v>,
        listener: &Listener,
    ) -> Option<(Conflict, Owner<'v>)> {
        if port.transport != listener.protocol.transport() {
            return Some((Conflict::Protocol, port.first));
        }

        let is_foreign = |owner: &&Owner<'_>| {
            namespace(owner.object) != namespace(claimant.object) && !std::ptr::eq(owner.object, claimant.gateway)
        };
        let wildcard = wildcards_over(&listener.host).filter_map(|host| port.hosts.get(&host)).find(is_foreign);
        let catch_all = port.hosts.get("").filter(is_foreign).filter(|owner| !self.yields(**owner, claimant, listener));

        let owner = port.hosts.get(&listener.host).or(wildcard).or(catch_all)?;
        Some((Conflict::Hostname, *owner))
    }

    /// Whether a Gateway's listener for any host leaves one host to a ListenerSet, whose parent is in the Gateway's
    /// namespace. As with an Ingress, it does unless an older route names the host.
    fn yields(&self, owner: Owner<'_>, claimant: Owner<'_>, listener: &Listener) -> bool {
        let is_gateway = std::ptr::eq(owner.object, owner.gateway);
        if !is_gateway || namespace(owner.gateway) != namespace(claimant.gateway) || listener.host.starts_with('*') {
            return false;
        }

        let routed = self.routed_hosts.get_or_init(|| routed_hosts(self.view)).get(&*owner.gateway.identity.key);
        let names = wildcards_over(&listener.host).chain([listener.host.clone()]);
        names.filter_map(|name| routed?.get(name.as_str()).copied()).all(|since| since > listener.since)
    }
}

fn namespace(object: &Document) -> &str {
    &object.identity.key.namespace
}

fn routed_hosts(view: &View) -> BTreeMap<Key, BTreeMap<&str, i64>> {
    let mut routed = BTreeMap::<Key, BTreeMap<&str, i64>>::new();
    for (key, route) in view.http_routes.iter().chain(view.grpc_routes.iter()).chain(view.tls_routes.iter()) {
        let times = claim_times(route);
        let parents =
            list_at(&route.json, &["spec", "parentRefs"]).iter().filter_map(|reference| parent(reference, key));

        for (_, gateway) in parents.filter(|(kind, _)| *kind == "Gateway") {
            let hosts = routed.entry(gateway).or_default();
            for host in list_at(&route.json, &["spec", "hostnames"]).iter().filter_map(Value::as_str) {
                let oldest = hosts.entry(host).or_insert(i64::MAX);
                *oldest = times.since(host).min(*oldest);
            }
        }
    }
    routed
}

impl Conflict {
    fn between(one: &Listener, other: &Listener) -> Option<Conflict> {
        if one.socket() != other.socket() {
            None
        } else if one.protocol.transport() != other.protocol.transport() {
            Some(Conflict::Protocol)
        } else {
            (one.host == other.host).then_some(Conflict::Hostname)
        }
    }

    fn fault(self, owner: Owner<'_>, claimant: Owner<'_>, port: Socket) -> Fault {
        let (reason, subject) = match self {
            Conflict::Protocol => ("ProtocolConflict", "another protocol"),
            Conflict::Hostname => ("HostnameConflict", "this host"),
        };

        let key = &owner.object.identity.key;
        let mut message =
            format!("a listener of {key} already uses {subject} on port {port}; choose another port or host");
        if !std::ptr::eq(owner.gateway, claimant.gateway) {
            message += ", or put a free address of the servers' --load-balancer-pool into the Gateway's spec.addresses";
        }
        Fault { reason, message }
    }
}

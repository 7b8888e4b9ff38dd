//! The destination filter with a tenant's rights: decides where this node may connect on behalf of a namespace.
//!
//! The kernel cannot decide that. It sees the node as the source, which every local pod admits, and so does every pod
//! behind an Ingress. Here a namespace has the rights of a pod that it could create, with labels of its choice.

mod index;
#[cfg(test)]
mod tests;

use crate::network::isolation_facts::{Grant, Party};
use crate::tables::Tables;
use index::{Arrival, Index};
use parking_lot::Mutex;
use skiff_objects::network_policy::matches;
use skiff_objects::selector::LabelSelector;
use skiff_oci::destination::{Blocked, check_address};
use skiff_pods::Key;
use skiff_routing::Target;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

const CACHED_VERDICTS_MAX: usize = 4096;

/// What the connection is for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// An `auth-url`, with the Service that it names. Only this is subject to the namespace's egress rules.
    Authentication(Option<Key>),
    /// An endpoint of the namespace's Service, which may be written by hand.
    Backend { is_udp: bool },
    /// As in Kubernetes, a registry may admit the nodes instead of the namespace, or run on the loopback.
    ImagePull,
}

type Verdicts = HashMap<(String, SocketAddr, Purpose), Result<(), Blocked>>;

/// The filter for one version of the tables.
pub struct Destinations {
    /// `None` in a cluster without NetworkPolicies.
    tables: Option<Tables>,
    node: String,
    index: OnceLock<Index>,
    verdicts: Mutex<Verdicts>,
}

/// Omits the tables, which hold Secrets.
impl std::fmt::Debug for Destinations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Destinations").finish_non_exhaustive()
    }
}

impl Destinations {
    pub fn new(tables: &Tables, node: &str) -> Destinations {
        let tables = (!tables.isolation.is_empty()).then(|| tables.clone());
        Destinations { tables, node: node.into(), index: OnceLock::new(), verdicts: Mutex::default() }
    }

    pub fn check(&self, namespace: &str, to: SocketAddr, purpose: Purpose) -> Result<(), Blocked> {
        match check_address(to.ip()) {
            Err(Blocked::Loopback) if purpose == Purpose::ImagePull => {}
            verdict => verdict?,
        }
        let Some(tables) = &self.tables else { return Ok(()) };

        let verdicts = || self.verdicts.lock();
        let key = (namespace.to_owned(), to, purpose.clone());
        if let Some(known) = verdicts().get(&key) {
            return *known;
        }

        let index = self.index.get_or_init(|| Index::new(tables, &self.node, &interface_addresses()));
        let verdict =
            Connection { index, namespace, purpose }.check(SocketAddr::new(to.ip().to_canonical(), to.port()));

        let mut verdicts = verdicts();
        if verdicts.len() >= CACHED_VERDICTS_MAX {
            verdicts.clear();
        }
        verdicts.insert(key, verdict);
        verdict
    }
}

impl skiff_ingress::AuthFilter for Destinations {
    fn check(
        &self,
        namespace: &str,
        to: SocketAddr,
        service: Option<&Target>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let service = service.map(|target| (target.namespace.clone(), target.service.clone()));
        Ok(Destinations::check(self, namespace, to, Purpose::Authentication(service))?)
    }
}

/// Node ports and host ports are also open on addresses that the Node object does not list.
fn interface_addresses() -> Vec<IpAddr> {
    let interfaces =
        nix::ifaddrs::getifaddrs().inspect_err(|error| tracing::warn!(%error, "cannot list this node's addresses"));
    let address = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = interface.address?;
        address.as_sockaddr_in().map(|v4| v4.ip().into()).or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    interfaces.into_iter().flatten().filter_map(address).collect()
}

/// A connection that a namespace requests.
struct Connection<'a> {
    index: &'a Index,
    namespace: &'a str,
    purpose: Purpose,
}

impl Connection<'_> {
    fn protocol(&self) -> &'static str {
        if self.purpose == (Purpose::Backend { is_udp: true }) { "UDP" } else { "TCP" }
    }

    fn check(&self, to: SocketAddr) -> Result<(), Blocked> {
        let mut arrivals = self.index.translations(to, self.protocol());
        if arrivals.is_empty() {
            let service = if let Purpose::Authentication(service) = &self.purpose { service.as_ref() } else { None };
            arrivals.push(Arrival { at: to, service, is_published: false });
        }

        for arrival in &arrivals {
            if !self.may_enter(arrival) {
                return Err(Blocked::IngressPolicy);
            }
            if matches!(self.purpose, Purpose::Authentication(_)) && !self.may_leave(arrival) {
                return Err(Blocked::EgressPolicy);
            }
        }
        Ok(())
    }

    /// Whether the policies of the pod at the destination admit the namespace.
    fn may_enter(&self, arrival: &Arrival<'_>) -> bool {
        let mut addresses = self.index.own_pod_addresses.clone();
        // A pod that connects to another node's published port arrives with a node's address too.
        if arrival.is_published || self.purpose == Purpose::ImagePull {
            addresses.extend(&self.index.own_addresses);
        }
        let source =
            Party { addresses: &addresses, namespace: Some(self.index.namespace(self.namespace)), labels: None };

        self.index.pods_at(arrival.at.ip()).filter(|(owner, _)| *owner != self.namespace).all(|(owner, pod)| {
            let selecting = self.index.policies(owner).filter(|policy| matches(&policy.pods, &pod.labels));
            let mut isolating = selecting.filter_map(|policy| policy.ingress.as_ref()).peekable();
            let admits = |grant: &Grant| {
                grant.has_port(self.protocol(), arrival.at.port(), Some(&pod.ports)) && grant.has_peer(&source)
            };
            isolating.peek().is_none() || isolating.flatten().any(admits)
        })
    }

    /// Whether the namespace's own policies let any of its pods connect there.
    fn may_leave(&self, arrival: &Arrival<'_>) -> bool {
        let policies = || self.index.policies(self.namespace);
        let is_isolated =
            policies().any(|policy| policy.egress.is_some() && policy.pods == LabelSelector::everything());
        let (owner, pod) = self.index.pods_at(arrival.at.ip()).next().unzip();
        // Pods always reach their own node.
        if !is_isolated || owner == Some(self.namespace) || self.index.own_addresses.contains(&arrival.at.ip()) {
            return true;
        }

        // The pods of a namespace without policies are known only as endpoints.
        let owner = owner.or(arrival.service.map(|service| service.0.as_str()).filter(|name| *name != self.namespace));
        let namespace = owner.map(|name| self.index.namespace(name));
        let peer = Party { addresses: &[arrival.at.ip()], namespace, labels: pod.map(|pod| &pod.labels) };
        let ports = pod.map(|pod| &pod.ports[..]).or(owner.is_none().then_some(&[]));

        let mut grants = policies().flat_map(|policy| policy.egress.iter().flatten());
        grants.any(|grant| grant.has_port(self.protocol(), arrival.at.port(), ports) && grant.has_peer(&peer))
    }
}

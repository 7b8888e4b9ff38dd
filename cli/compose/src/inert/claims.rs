//! Finds the hosts, ports and networks that an object claims in the whole cluster.

use super::edit::{containers, pod_of};
use crate::names::{LOOPBACK_ANNOTATION, NETWORK_LABEL};
use serde::{Deserialize, Serialize};
use skiff_compose_proto::annotations::JOINED_WITH;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::fmt;

const INGRESS_PORTS: [u64; 2] = [80, 443];
/// The routes of other proxies: Traefik, Contour, Istio and NGINX.
const PROXY_KINDS: [&str; 7] = [
    "IngressRoute",
    "IngressRouteTCP",
    "IngressRouteUDP",
    "HTTPProxy",
    "VirtualService",
    "VirtualServer",
    "TransportServer",
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Claim {
    /// A host name, which may start with `*.`.
    Host(String),
    /// The requests that no host name matches.
    AnyHost,
    /// A port of the nodes, on any address and with any protocol.
    Port(u64),
    /// A Compose network that projects share by its name.
    Network(String),
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Host(host) => write!(f, "the host {host}"),
            Claim::AnyHost => f.write_str("the requests for any host"),
            Claim::Port(port) => write!(f, "port {port}"),
            Claim::Network(name) => write!(f, "the shared network {name}"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Claims(BTreeSet<Claim>);

impl Claims {
    pub fn add_object(&mut self, object: &Value) {
        if is_route(object) {
            self.0.extend(hosts(object));
            self.0.extend(INGRESS_PORTS.map(Claim::Port));
            self.0.extend(ports(meta::list_at(object, &["spec", "listeners"]), "port"));
        }

        let service_ports = meta::list_at(object, &["spec", "ports"]);
        self.0.extend(ports(service_ports, "nodePort"));
        if is_published(object) {
            self.0.extend(ports(service_ports, "port"));
        }

        let pod = pod_of(object);
        let field = if pod["spec"]["hostNetwork"] == true { "containerPort" } else { "hostPort" };
        self.0.extend(containers(pod).flat_map(|container| ports(meta::list_at(container, &["ports"]), field)));

        let labels = meta::labels(pod).into_iter().flatten();
        self.0.extend(labels.filter_map(|(key, value)| shared_network(key, value.as_str()?)));
        self.0.extend(joined_network(object));
    }

    pub fn merge(&mut self, other: Claims) {
        self.0.extend(other.0);
    }

    /// Whether `claim` could take traffic from one of these, also while they are not deployed.
    pub fn conflicts_with(&self, claim: &Claim) -> bool {
        let covers = |wide: &str, host: &str| wide.strip_prefix('*').is_some_and(|domain| host.ends_with(domain));

        match claim {
            _ if self.0.contains(claim) => true,
            Claim::AnyHost => true,
            Claim::Host(host) => self
                .0
                .iter()
                .any(|other| matches!(other, Claim::Host(other) if covers(host, other) || covers(other, host))),
            Claim::Port(_) | Claim::Network(_) => false,
        }
    }
}

pub(super) fn ports<'v>(entries: &'v [Value], field: &'v str) -> impl Iterator<Item = Claim> + 'v {
    entries.iter().filter_map(move |entry| entry[field].as_u64().filter(|port| *port > 0)).map(Claim::Port)
}

/// Whether the object directs requests from outside the cluster.
pub(super) fn is_route(object: &Value) -> bool {
    let kind = meta::kind(object);
    let is_gateway_api = meta::api_version(object).starts_with("gateway.networking.");

    matches!(kind, "Ingress" | "Gateway")
        || PROXY_KINDS.contains(&kind)
        || is_gateway_api && (kind.ends_with("Route") || kind.ends_with("ListenerSet"))
}

/// The hosts of a route. There is at least one.
pub(super) fn hosts(route: &Value) -> BTreeSet<Claim> {
    let list = |key| meta::list_at(route, &["spec", key]).iter();
    let mut names: Vec<_> = list("hostnames").chain(list("listeners").map(|listener| &listener["hostname"])).collect();
    if meta::kind(route) == "Ingress" {
        names.extend(list("rules").map(|rule| &rule["host"]));
        names.extend(list("tls").flat_map(|entry| meta::list_at(entry, &["hosts"])));
    }
    if names.is_empty() || !route["spec"]["defaultBackend"].is_null() {
        names.push(&Value::Null);
    }

    let names = names.into_iter().map(|name| name.as_str().filter(|name| !name.is_empty()));
    names.map(|name| name.map_or(Claim::AnyHost, |name| Claim::Host(name.to_lowercase()))).collect()
}

/// Whether a Service has its own port numbers on the nodes, or on an external address.
pub(super) fn is_published(service: &Value) -> bool {
    service["spec"]["type"] == "LoadBalancer"
        || !meta::list_at(service, &["spec", "externalIPs"]).is_empty()
        || meta::annotation(service, LOOPBACK_ANNOTATION).is_some()
}

/// The network of a label, if projects share it.
pub(super) fn shared_network(key: &str, value: &str) -> Option<Claim> {
    let name = key.strip_prefix(NETWORK_LABEL)?;
    value.is_empty().then(|| Claim::Network(name.into()))
}

/// The network on which this object admits another project.
pub(super) fn joined_network(object: &Value) -> Option<Claim> {
    let (name, _) = meta::annotation(object, JOINED_WITH)?.split_once('/')?;
    Some(Claim::Network(name.into()))
}

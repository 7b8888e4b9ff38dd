//! The routing model (listeners, routes and backends) of the ingress proxy that runs on each node. Ingresses and
//! Gateway API resources are both translated to it, and the proxy uses nothing else.
//!
//! The configuration is already validated: the servers decide route attachment and cross-namespace references to
//! Services and Secrets. A host is an exact name, a `*.` wildcard, or empty for any host.
//!
//! [`ports`] and [`encryption`] have the other contracts about traffic: the nodes' ports, and the switch to WireGuard.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod annotations;
mod check;
pub mod encryption;
pub mod isolation;
pub mod maintenance;
pub mod outage;
pub mod ownership;
pub mod password_hashes;
mod pattern;
pub mod ports;
mod report;
pub mod restrictions;
mod rule;
pub mod service_limits;
mod snippets;
mod socket;
mod tls;

pub use check::SiteCheck;
pub use pattern::Pattern;
pub use report::Report;
pub use rule::{
    Action, Cors, Filters, HeaderEdits, Match, Mirror, NewPath, Pair, Port, ProxyOptions, Redirect, Rewrite, Rule,
    Subject, Target, WeightedBackend,
};
pub use socket::Socket;
pub use tls::{AltName, Authorities, BackendTls};

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The resource name under which agents receive [`Part`]s.
pub const RESOURCE: &str = "routing";
/// The controller name of GatewayClasses that the nodes serve.
pub const GATEWAY_CONTROLLER: &str = "skiff.dev/gateway";

/// One unit of routing configuration sent to a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Part {
    Listeners(Vec<Listener>),
    Route(Route),
    /// The listeners of a Gateway with its own addresses, on which nothing else is served. COMPAT(0.4): this variant
    /// and the next are separate so that those agents ignore them, instead of serving them on the nodes' addresses.
    DedicatedListeners {
        /// `NAMESPACE/NAME`.
        gateway: String,
        addresses: Vec<IpAddr>,
        listeners: Vec<Listener>,
    },
    /// A route whose attachments are all to such listeners.
    DedicatedRoute(Route),
    /// Key authorizations for pending ACME challenges (RFC 8555, section 8.1).
    Challenges(Vec<String>),
    /// A CA bundle, named by its ConfigMap as `NAMESPACE/NAME`.
    Authority {
        name: String,
        pem: String,
    },
}

impl Part {
    pub fn listeners(&self) -> &[Listener] {
        match self {
            Part::Listeners(listeners) | Part::DedicatedListeners { listeners, .. } => listeners,
            _ => &[],
        }
    }

    /// Leaves out the listeners on addresses that are `elsewhere`, and the attachments to them.
    pub fn without(&self, is_elsewhere: impl Fn(&[IpAddr]) -> bool) -> Cow<'_, Part> {
        match self {
            Part::Listeners(listeners) if listeners.iter().any(|listener| is_elsewhere(&listener.addresses)) => {
                let remaining = listeners.iter().filter(|listener| !is_elsewhere(&listener.addresses));
                Cow::Owned(Part::Listeners(remaining.cloned().collect()))
            }
            Part::Route(route) if route.attachments.iter().any(|to| is_elsewhere(&to.addresses)) => {
                let mut route = route.clone();
                route.attachments.retain(|to| !is_elsewhere(&to.addresses));
                Cow::Owned(Part::Route(route))
            }
            _ => Cow::Borrowed(self),
        }
    }

    pub fn route(&self) -> Option<&Route> {
        match self {
            Part::Route(route) | Part::DedicatedRoute(route) => Some(route),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Http,
    Https,
    /// TLS passthrough, routed by SNI.
    Tls,
    /// TLS is terminated at the node, and the stream is forwarded unchanged.
    TlsTerminated,
    Tcp,
    Udp,
}

/// The transport of a port. Each port of an address has exactly one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    Plain,
    Tls,
    Opaque,
    Datagram,
}

impl Transport {
    pub fn socket(self, port: u16) -> Socket {
        Socket { port, is_udp: self == Transport::Datagram }
    }
}

impl Protocol {
    pub fn transport(self) -> Transport {
        match self {
            Protocol::Http => Transport::Plain,
            Protocol::Https | Protocol::Tls | Protocol::TlsTerminated => Transport::Tls,
            Protocol::Tcp => Transport::Opaque,
            Protocol::Udp => Transport::Datagram,
        }
    }

    /// Whether the node terminates TLS.
    pub fn terminates_tls(self) -> bool {
        matches!(self, Protocol::Https | Protocol::TlsTerminated)
    }
}

/// A listener, unique by socket and host among those that share addresses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    pub port: u16,
    pub host: String,
    pub protocol: Protocol,
    /// Unix time at which its Gateway was created, or at which an edit added it.
    pub since: i64,
    /// Its certificate Secrets, as `NAMESPACE/NAME`.
    pub secrets: Vec<String>,
    /// CAs for required client certificates. An empty list rejects all clients.
    pub clients: Option<Vec<String>>,
    /// CAs to name when asking for a client certificate that is not required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub optional_clients: Option<Vec<String>>,
    /// The Secret with the client certificate for backend connections.
    pub client_secret: Option<String>,
    /// The addresses to serve on. Empty means all.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
}

impl Listener {
    pub fn socket(&self) -> Socket {
        self.protocol.transport().socket(self.port)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Unix creation time. The older of two equal rules wins.
    pub since: i64,
    pub attachments: Vec<Attachment>,
    pub rules: Vec<Rule>,
}

/// A route's attachment to a listener, with the hosts that it serves there.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// The listener's Gateway, if that has its own addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedicated: Option<String>,
    pub port: u16,
    #[serde(default)]
    pub is_udp: bool,
    pub listener_host: String,
    /// The listener's addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    pub hosts: Vec<String>,
    /// Unix time at which an edit added each host that is newer than the route.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claimed_at: BTreeMap<String, i64>,
}

/// Whether `wide` matches every host that `narrow` does. `*` matches one or more labels.
pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|rest| narrow.ends_with(rest))
}

impl skiff_types::read::Decode for Part {}

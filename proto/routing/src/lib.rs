//! What nodes serve to the outside, in words that know neither Ingresses nor the Gateway API: both are translated to these, and the proxy goes by nothing else.
//!
//! Whatever could be refused has been by the time that it stands here: who may attach where, and who may name whose Service or Secret, the servers decide.
//! A host is written as it is, as `*.` before the rest of one, or empty, which is any.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod ownership;
mod pattern;
mod report;
pub mod restrictions;
mod rule;
pub mod service_limits;
mod socket;
mod tls;

pub use pattern::Pattern;
pub use report::Report;
pub use rule::{
    Action, Cors, Edits, Filters, Match, Mirror, NewPath, Pair, Port, Redirect, Rewrite, Rule, Share, Subject, Target,
    Terms,
};
pub use socket::Socket;
pub use tls::{AltName, Authorities, BackendTls};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The name under which agents are told of [`Part`]s.
pub const RESOURCE: &str = "routing";
/// A GatewayClass that names this is served by the nodes.
pub const GATEWAY_CONTROLLER: &str = "skiff.dev/gateway";

/// What a node is told in one piece.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Part {
    Listeners(Vec<Listener>),
    Route(Route),
    /// What an authority is about to ask for: key authorizations (RFC 8555, section 8.1).
    Challenges(Vec<String>),
    /// The certificates of an authority, under the name `NAMESPACE/NAME` of their ConfigMap.
    Authority {
        name: String,
        pem: String,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Http,
    Https,
    /// Passed on as it is, by the name that the client asks for.
    Tls,
    /// TLS ends at the node, and what is inside is passed on as it is.
    TlsTerminated,
    Tcp,
    Udp,
}

/// How connections begin. A port has one of these.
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

    /// Whether the node shows a certificate.
    pub fn ends_tls(self) -> bool {
        matches!(self, Protocol::Https | Protocol::TlsTerminated)
    }
}

/// No two have the same socket and host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    pub port: u16,
    pub host: String,
    pub protocol: Protocol,
    /// The second in which its Gateway was created, or in which an edit added it.
    pub since: i64,
    /// Where its certificates are: `NAMESPACE/NAME`.
    pub secrets: Vec<String>,
    /// Clients must show a certificate of one of these authorities. Where the list is empty, nobody can.
    pub clients: Option<Vec<String>>,
    /// Where the certificate is that is shown to pods.
    pub client_secret: Option<String>,
    /// It is served at these only; at all where there are none.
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
    /// The second in which it was made: of equal rules the older is taken.
    pub since: i64,
    pub attachments: Vec<Attachment>,
    pub rules: Vec<Rule>,
}

/// A listener, and those of its hosts that a route is for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    pub port: u16,
    #[serde(default)]
    pub is_udp: bool,
    pub listener_host: String,
    pub hosts: Vec<String>,
    /// The second in which an edit added a host, for those that are younger than the route.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claimed_at: BTreeMap<String, i64>,
}

/// Whether all that `narrow` stands for is meant by `wide` too, whose `*` is one label or more.
pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|rest| narrow.ends_with(rest))
}

impl skiff_types::read::Decode for Part {}

//! What nodes serve to the outside, in words that know neither Ingresses nor the Gateway API: both are translated to these, and the proxy goes by nothing else.
//!
//! Whatever could be refused has been by the time that it stands here: who may attach where, and who may name whose Service or Secret, the servers decide.
//! A host is written as it is, as `*.` before the rest of one, or empty, which is any.

mod report;
mod rule;

pub use report::Report;
pub use rule::{Action, Edits, Filters, Match, NewPath, Pair, Port, Redirect, Rewrite, Rule, Share, Target, Terms};

use serde::{Deserialize, Serialize};

/// The name under which agents are told of [`Part`]s.
pub const RESOURCE: &str = "routing";

/// What a node is told in one piece.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Part {
    Listeners(Vec<Listener>),
    Route(Route),
    /// What an authority is about to ask for: key authorizations (RFC 8555, section 8.1).
    Challenges(Vec<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    Https,
    /// Passed on as it is, by the name that the client asks for.
    Tls,
    Tcp,
}

/// How connections begin. A port has one of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    Plain,
    Tls,
    Opaque,
}

impl Protocol {
    pub fn transport(self) -> Transport {
        match self {
            Protocol::Http => Transport::Plain,
            Protocol::Https | Protocol::Tls => Transport::Tls,
            Protocol::Tcp => Transport::Opaque,
        }
    }
}

/// No two have the same port and host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    pub port: u16,
    pub host: String,
    pub protocol: Protocol,
    /// The second in which its Gateway was made.
    pub since: i64,
    /// Where its certificates are: `NAMESPACE/NAME`.
    pub secrets: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The second in which it was made: of equal rules the older is taken.
    pub since: i64,
    pub attachments: Vec<Attachment>,
    pub rules: Vec<Rule>,
}

/// A listener, and those of its hosts that a route is for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    pub port: u16,
    pub listener_host: String,
    pub hosts: Vec<String>,
}

/// Whether all that `narrow` stands for is meant by `wide` too, whose `*` is one label or more.
pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|rest| narrow.ends_with(rest))
}

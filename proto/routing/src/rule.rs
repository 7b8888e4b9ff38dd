//! Which requests are meant, and what is done with them. Filters have the fields that the Gateway API gives them, and refuse any other.

use crate::pattern::Pattern;
use crate::tls::BackendTls;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Any of them will do.
    pub matches: Vec<Match>,
    pub action: Action,
}

/// All of it must hold; the default one always does.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// This one alone, or all below it too, element by element.
    pub path: String,
    pub is_exact: bool,
    /// The path's last element: a method of gRPC, of whatever service.
    pub last: Option<String>,
    pub method: Option<String>,
    pub headers: Vec<Pair>,
    pub query: Vec<Pair>,
    #[serde(default)]
    pub patterns: Vec<(Subject, Pattern)>,
}

/// The part of a request that a pattern is for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Subject {
    /// As it is written, without the query.
    Path,
    /// The two elements of the path of a call of gRPC.
    Service,
    Method,
    Header(String),
    Query(String),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Pair {
    pub name: String,
    pub value: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Action {
    /// Who says so, for logs: `KIND NAMESPACE/NAME`.
    pub source: String,
    pub filters: Filters,
    pub shares: Vec<Share>,
    pub terms: Terms,
}

impl Action {
    /// Everywhere that a request or its copy may go.
    pub fn backends(&self) -> impl Iterator<Item = (&Target, Option<&BackendTls>)> {
        let shares = self.shares.iter().filter_map(|share| Some((share.target.as_ref()?, share.tls.as_ref())));
        let filters = self.shares.iter().map(|share| &share.filters).chain([&self.filters]);
        shares.chain(filters.flat_map(|filters| &filters.mirrors).map(|mirror| (&mirror.target, mirror.tls.as_ref())))
    }
}

/// A part of the requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    pub weight: u32,
    /// None: it is not there or not permitted, and this part fails.
    pub target: Option<Target>,
    pub tls: Option<BackendTls>,
    /// After those of the action.
    pub filters: Filters,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Filters {
    pub request: Option<Edits>,
    pub response: Option<Edits>,
    pub redirect: Option<Redirect>,
    pub rewrite: Option<Rewrite>,
    pub cors: Option<Cors>,
    #[serde(default)]
    pub mirrors: Vec<Mirror>,
}

/// Gets a copy of so many of so many requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Mirror {
    pub target: Target,
    pub tls: Option<BackendTls>,
    pub numerator: u32,
    pub denominator: u32,
}

/// Which pages of other origins browsers let read the answers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Cors {
    pub allow_origins: Vec<String>,
    pub allow_credentials: bool,
    pub allow_methods: Vec<String>,
    pub allow_headers: Vec<String>,
    pub expose_headers: Vec<String>,
    pub max_age: Option<u32>,
}

impl Cors {
    /// Where no `max_age` is said.
    pub const MAX_AGE_SECONDS: u32 = 5;

    /// The scheme, the host in lower case and the port of an origin, whose host may be `*` or begin with `*.`. None for anything else.
    pub fn origin(text: &str) -> Option<(&str, String, u16)> {
        let (scheme, rest) = text.split_once("://")?;
        let (_, usual) = [("http", 80), ("https", 443)].into_iter().find(|(known, _)| *known == scheme)?;
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (rest, usual),
        };
        let named = host.strip_prefix("*.").unwrap_or(host);
        let is_name =
            !named.is_empty() && named.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        (is_name || host == "*").then(|| (scheme, host.to_ascii_lowercase(), port))
    }
}

/// Of headers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Edits {
    pub set: Vec<Pair>,
    pub add: Vec<Pair>,
    pub remove: Vec<String>,
}

/// What is not said is as in the request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Redirect {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub path: Option<NewPath>,
    pub status_code: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Rewrite {
    pub hostname: Option<String>,
    pub path: Option<NewPath>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
pub enum NewPath {
    ReplaceFullPath {
        #[serde(rename = "replaceFullPath")]
        with: String,
    },
    ReplacePrefixMatch {
        #[serde(rename = "replacePrefixMatch")]
        with: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Terms {
    /// Requests without TLS are sent to https where the host has it.
    pub to_https: bool,
    pub body_bytes_max: u64,
    /// How long a backend may take until its answer begins. What it still receives counts as patience.
    pub answer_timeout: Duration,
    /// How long it may take until the answer's end, whatever moves.
    pub whole_timeout: Option<Duration>,
}

impl Terms {
    /// As good as no limit, and still a time that clocks can count to.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            to_https: false,
            body_bytes_max: u64::MAX,
            answer_timeout: Duration::from_secs(60),
            whole_timeout: None,
        }
    }
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Port {
    Number(u16),
    Name(String),
    /// By its number; the others are of TCP.
    Udp(u16),
}

/// A port of a Service to which requests go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub namespace: String,
    pub service: String,
    pub port: Port,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { namespace, service, port } = self;
        match port {
            Port::Number(number) => write!(f, "{namespace}/{service}:{number}"),
            Port::Udp(number) => write!(f, "{namespace}/{service}:{number}/UDP"),
            Port::Name(name) => write!(f, "{namespace}/{service}:{name}"),
        }
    }
}
